"""Chaos testing on a network-namespace cluster: a fault driver and an end-to-end run.

`paxos-ray chaos` runs on the head as a cluster user and calls the driver there. The driver runs in
one of the cluster's namespaces but is still root on the computer.
"""

import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from random import Random

from tests.cluster.network import address
from tests.cluster.nodes import HEAD, QUICK_HEALTH_CHECKS, Cluster

ISLAND = "chaos"
PORTS = (29_000, 29_099)
PATIENT = "--timeout=300"
DRIVER = f"{sys.executable} -m tests.cluster driver"


def drive(cluster: Cluster, word: str, addresses: Sequence[str]) -> list[str]:
    """Run a driver command and return the lines to print. Raise `ValueError` if it is invalid."""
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
    """Alternate between cutting only a node's lines and only a node's Ray connections."""
    done = threading.Event()

    def cut() -> int:
        luck, cuts = Random(0), 0
        while not done.wait(luck.uniform(4, 12)):
            rays = bool(cuts % 2)
            with cluster.network.losing(luck.choice(cluster.machines), *PORTS, others=rays):
                # Ray declares a node dead after 4 s. Combined with another fault, that could take
                # out a majority.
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
    """Run `trainings` on the head within the context, and append its exit code to `codes`."""
    line = [*cluster.inside(HEAD), sys.executable, "-m", "tests.cluster.trainings", ISLAND]
    pipe = subprocess.PIPE
    with subprocess.Popen(line, env=cluster.environment, stdin=pipe, stdout=pipe) as program:
        program.stdout.readline()  # wait until its hosts are running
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
    """Start a cluster and an island, run `paxos-ray chaos`, and return the exit code.

    `faults` and `arguments` are passed to the command. `ports` enables `cutting_ports`, and
    `trainings` enables `training`. May raise `NoNamespaces`.
    """
    # Imported here because it imports all of Ray, which would slow down every driver command.
    from paxos_ray.chaos.faults import RPC, RPC_EXAMPLE

    began = time.monotonic()
    loses = {"all", "rpc"} & set(faults.split(","))
    with Cluster.up(nodes, QUICK_HEALTH_CHECKS | ({RPC: RPC_EXAMPLE} if loses else {})) as cluster:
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
    """Run `paxos-ray` on the head and return the exit code."""
    return subprocess.run(
        [*cluster.inside(HEAD), sys.executable, "-m", "paxos_ray.cli", *line],
        env=cluster.environment,
        stdin=subprocess.DEVNULL,
        check=False,
    ).returncode
