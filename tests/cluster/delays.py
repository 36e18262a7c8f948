"""Adds latency to the links between machines and measures round-trip times.

A link's packets pass through a `wirefilter`, which delays them. Requires the Debian packages
`vde-switch`, `vde-wirefilter` and `iputils-ping`.
"""

import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.cluster.network import HUB, Network, NoNamespaces, address, gateway, ip

PACKAGES = {
    "vde_switch": "vde-switch",
    "wirefilter": "vde-wirefilter",
    "ping": "iputils-ping",
}
_PINGS = 100
_LIMIT_S = 30.0


def check() -> None:
    """Raise `NoNamespaces` if a required program is missing."""
    for program, package in PACKAGES.items():
        if shutil.which(program) is None:
            raise NoNamespaces(f"{program} is not installed: apt-get install {package}")


@contextmanager
def delayed(
    network: Network,
    machines: Sequence[int],
    delay_ms: int = 1,
    jitter_ms: int = 0,
    loss_percent: float = 0.0,
) -> Iterator[None]:
    """Delay everything that the given machines send within the context.

    Packets arrive up to `delay_ms` late, and half a millisecond less than that on average. Each
    packet's delay varies by up to `jitter_ms` in either direction, and `loss_percent` of the
    packets are dropped.
    """
    hub = network.namespace(HUB)
    # Otherwise the bridge also answers ARP requests for the gateway, and packets bypass the filter.
    ip("netns", "exec", hub, "sysctl", "-qw", "net.ipv4.conf.all.arp_ignore=1")
    faults = f"-d LR{delay_ms}+{jitter_ms} -l LR{loss_percent}"
    with tempfile.TemporaryDirectory() as directory:
        try:
            for machine in machines:
                _delay(network, hub, machine, Path(directory), faults)
            yield
        finally:
            network.signal(HUB, signal.SIGKILL)  # nothing else runs there
            for machine in machines:
                for name in _names(machine):
                    ip("-n", hub, "link", "delete", name)
                ip("-n", hub, "address", "add", f"{gateway(machine)}/24", "dev", f"port{machine}")
                ip("-n", network.namespace(machine), "neighbour", "flush", "all")


def _names(machine: int) -> tuple[str, str, str]:
    return f"slow{machine}", f"near{machine}", f"far{machine}"


def _delay(network: Network, hub: str, machine: int, directory: Path, faults: str) -> None:
    """Put a filter between the machine's link and the hub's address on it."""
    bridge, near, far = _names(machine)
    ip("-n", hub, "link", "add", bridge, "type", "bridge")
    for tap in (near, far):
        ip("-n", hub, "tuntap", "add", tap, "mode", "tap")
    for port in (f"port{machine}", near):
        ip("-n", hub, "link", "set", port, "master", bridge)
    ip("-n", hub, "address", "flush", "dev", f"port{machine}")
    ip("-n", hub, "address", "add", f"{gateway(machine)}/24", "dev", far)
    for name in (bridge, near, far):
        ip("-n", hub, "link", "set", name, "up")
    ip("-n", network.namespace(machine), "neighbour", "flush", "all")
    socket = directory / str(machine)
    # wirefilter supports only whole milliseconds, and exits when its input closes.
    filtering = f"sleep infinity | wirefilter -v {socket}:tap://{far} {faults}"
    for command in (
        ["vde_switch", "--daemon", "--hub", "--tap", near, "--sock", str(socket)],
        ["setsid", "--fork", "sh", "-c", filtering],
    ):
        subprocess.run(
            [*network.inside(HUB), *command],
            check=True,
            timeout=_LIMIT_S,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )


def round_trip_ms(network: Network, machine: int, other: int) -> float:
    """Return the median round-trip time between two machines."""
    command = ["ping", "-i", "0.01", "-c", str(_PINGS), address(other)]
    answered = subprocess.run(
        [*network.inside(machine), *command],
        capture_output=True,
        text=True,
        check=True,
        timeout=_LIMIT_S,
    ).stdout
    times = sorted(float(part.split()[0]) for part in answered.split("time=")[1:])
    return times[len(times) // 2]
