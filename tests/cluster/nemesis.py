"""Chaos on a cluster of network namespaces: a driver that breaks it, and a complete run.

`paxos-ray chaos` runs on the head, as a user of the cluster, and calls the driver there. The driver
is still root on the computer, although it runs in a namespace of the cluster.
"""

from __future__ import annotations

import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from random import Random

from tests.cluster.network import address
from tests.cluster.nodes import HEAD, Cluster

ISLAND = "chaos"
PORTS = (29_000, 29_099)
PATIENT = "--timeout=300"
DRIVER = f"{sys.executable} -m tests.cluster driver"


def drive(cluster: Cluster, word: str, addresses: Sequence[str]) -> list[str]:
    """Run one command of the driver. Returns the lines to print. Raises `ValueError`."""
    known = {address(machine): machine for machine in cluster.machines}
    unknown = [each for each in addresses if each not in known]
    if unknown:
        raise ValueError(f"no such node: {', '.join(unknown)}")
    machines = [known[each] for each in addresses]
    match word, machines:
        case "hosts", []:
            return [address(machine) for machine in cluster.machines if machine != HEAD]
        case "block", [_, *_] if len(machines) % 2 == 0:
            for sender, receiver in zip(machines[::2], machines[1::2], strict=True):
                cluster.network.block(sender, receiver)
        case "heal", []:
            cluster.network.heal()
        case "kill", [machine] if machine != HEAD:
            cluster.kill(machine)
        case "start", [machine] if machine != HEAD:
            cluster.kill(machine)
            cluster.start(machine)
        case _:
            raise ValueError(f"not understood: {word} {' '.join(addresses)}")
    return []


@contextmanager
def cutting_ports(cluster: Cluster) -> Iterator[None]:
    """A context in which, by turns, a node loses only its lines, and one only Ray's connections."""
    done = threading.Event()

    def cut() -> int:
        luck, cuts = Random(0), 0
        while not done.wait(luck.uniform(4, 12)):
            rays = bool(cuts % 2)
            with cluster.network.losing(luck.choice(cluster.machines), *PORTS, others=rays):
                # Ray gives up a node after 4 s. Together with a fault, that could be a majority.
                done.wait(luck.uniform(0.3, 1.4 if rays else 7))
            cuts += 1
        return cuts

    with ThreadPoolExecutor(1) as thread:
        cutting = thread.submit(cut)
        try:
            yield
        finally:
            done.set()
    sys.stderr.write(f"only lines, or only Ray's connections, were cut {cutting.result()} times\n")


@contextmanager
def training(cluster: Cluster, codes: list[int]) -> Iterator[None]:
    """A context in which `trainings` runs on the head. Its exit code is added to `codes`."""
    line = [*cluster.inside(HEAD), sys.executable, "-m", "tests.cluster.trainings", ISLAND]
    pipe = subprocess.PIPE
    with subprocess.Popen(line, env=cluster.environment, stdin=pipe, stdout=pipe) as program:
        program.stdout.readline()  # its hosts run
        yield
        program.communicate()
    codes.append(program.returncode)


def run(
    nodes: int,
    citizens: int,
    faults: str,
    arguments: Sequence[str],
    ports: bool = False,
    trainings: bool = False,
) -> int:
    """Start a cluster and an island, and run `paxos-ray chaos` with `faults` and `arguments`.
    With `ports`, see `cutting_ports`, and with `trainings`, `training`. Returns the exit code.
    Raises `NoNamespaces`."""
    # Imported here, since it imports all of Ray: every command of the driver would wait for that.
    from paxos_ray.chaos.faults import RPC, RPC_EXAMPLE

    began = time.monotonic()
    loses = {"all", "rpc"} & set(faults.split(","))
    with Cluster.up(nodes, {RPC: RPC_EXAMPLE} if loses else {}) as cluster:
        options = (f"--citizens={citizens}", f"--address={cluster.address}", PATIENT)
        codes = [_command(cluster, "launch", ISLAND, *options, "--ports={}-{}".format(*PORTS))]
        if not any(codes):
            with (
                training(cluster, codes) if trainings else nullcontext(),
                cutting_ports(cluster) if ports else nullcontext(),
            ):
                chosen = (f"--faults={faults}", f"--driver={DRIVER}", *arguments)
                codes.append(_command(cluster, "chaos", ISLAND, *chosen))
    sys.stderr.write(f"took {time.monotonic() - began:.0f} s in all\n")
    return next(filter(None, codes), 0)


def _command(cluster: Cluster, *line: str) -> int:
    """Run `paxos-ray` on the head. Returns the exit code."""
    return subprocess.run(
        [*cluster.inside(HEAD), sys.executable, "-m", "paxos_ray.cli", *line],
        env=cluster.environment,
        stdin=subprocess.DEVNULL,
        check=False,
    ).returncode
