"""Private networks on one computer: machines in network namespaces, joined by a routing hub.

Each namespace's name consists of `PREFIX`, the owning process's PID and start time, and the
machine. The computer's own network is left unchanged, multiple networks do not interfere, and
leftovers from a killed owner can be identified. Requires root and Debian's `iproute2` and
`iptables`.
"""

import os
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

PREFIX = "paxos-ray"
IDENTITY = re.compile(rf"{PREFIX}-\d+-\d+")
HUB = "hub"
_LIMIT_S = 30.0


class NoNamespaces(Exception):
    """No network namespaces can be created here. The message says why."""


class Network:
    """A network whose machines 0, 1, … reach each other at their `address` unless blocked."""

    def __init__(self, identity: str) -> None:
        self.identity = identity

    @classmethod
    def make(cls, machines: int) -> Network:
        """Create a network of `machines` machines. Raises `NoNamespaces`."""
        check()
        network = cls(f"{PREFIX}-{os.getpid()}-{_started_at(os.getpid())}")
        try:
            network._make(machines)
        except BaseException:
            network.remove()
            raise
        return network

    def _make(self, machines: int) -> None:
        hub = self.namespace(HUB)
        ip("netns", "add", hub)
        ip("-n", hub, "link", "set", "lo", "up")
        _run("ip", "netns", "exec", hub, "sysctl", "-qw", "net.ipv4.ip_forward=1")
        for machine in range(machines):
            name, port = self.namespace(machine), f"port{machine}"
            ip("netns", "add", name)
            _veth(name, "eth0", hub, port)
            ip("-n", hub, "address", "add", f"{gateway(machine)}/24", "dev", port)
            ip("-n", hub, "link", "set", port, "up")
            ip("-n", name, "link", "set", "lo", "up")
            ip("-n", name, "link", "set", "eth0", "up")
            self.set_addresses(machine, [address(machine)])

    def namespace(self, machine: int | str) -> str:
        """Return the name of a machine's namespace."""
        return f"{self.identity}-{machine}"

    def inside(self, machine: int | str) -> list[str]:
        """Return the prefix that runs a command on the given machine."""
        return ["ip", "netns", "exec", self.namespace(machine)]

    def set_addresses(self, machine: int, addresses: list[str]) -> None:
        """Replace a machine's addresses with these from its subnet. It sends from the first."""
        name = self.namespace(machine)
        ip("-n", name, "-4", "address", "flush", "dev", "eth0")
        for each in addresses:
            ip("-n", name, "address", "add", f"{each}/24", "dev", "eth0")
        ip("-n", name, "route", "replace", "default", "via", gateway(machine))

    # -- faults -------------------------------------------------------------------------------

    def block(self, sender: int, receiver: int) -> None:
        """Drop all packets from one machine to another, but not in the other direction."""
        self._filter("-A", sender, receiver)

    def unblock(self, sender: int, receiver: int) -> None:
        """Undo one `block`."""
        self._filter("-D", sender, receiver)

    def split(self, *islands: list[int]) -> None:
        """Drop all packets between the machines of different groups. Senders get no error."""
        for island in islands:
            for other in islands:
                if island is not other:
                    for sender in island:
                        for receiver in other:
                            self.block(sender, receiver)

    def cut(self, machine: int) -> None:
        """Drop all packets to and from that machine. Senders get no error."""
        for way in ("--source", "--destination"):
            self._iptables("-A", "FORWARD", way, address(machine), "--jump", "DROP")

    def reset(self, sender: int, receiver: int) -> None:
        """Answer one machine's TCP packets to another with resets, despite any other fault."""
        ends = "--source", address(sender), "--destination", address(receiver)
        reject = "--protocol", "tcp", "--jump", "REJECT", "--reject-with", "tcp-reset"
        self._iptables("-I", "FORWARD", *ends, *reject)

    def close_ports(self, first: int, last: int) -> None:
        """Drop all TCP packets between machines to and from these ports. Senders get no error."""
        for end in ("--sport", "--dport"):
            self._iptables(
                *("-A", "FORWARD", "--protocol", "tcp", end, f"{first}:{last}", "--jump", "DROP")
            )

    def leave_ports(self, first: int, last: int, machine: int, other: int) -> None:
        """Drop all packets between two machines, except those to and from these TCP ports."""
        for end in ("--sport", "--dport"):
            self._iptables(
                *("-A", "FORWARD", "--protocol", "tcp", end, f"{first}:{last}", "--jump", "ACCEPT")
            )
        self.split([machine], [other])

    @contextmanager
    def losing(self, machine: int, first: int, last: int, others: bool) -> Iterator[None]:
        """Drop a machine's TCP packets to and from a port range within the context.

        If `others` is true, drop the packets of all other ports instead. `heal` does not undo this.
        """
        ports = ("--match", "multiport", *("!" * others), "--ports", f"{first}:{last}")
        table = ("--table", "mangle")
        try:
            for way in ("--source", "--destination"):
                rule = (way, address(machine), "--protocol", "tcp", *ports, "--jump", "DROP")
                self._iptables(*table, "-A", "FORWARD", *rule)
            yield
        finally:
            self._iptables(*table, "--flush", "FORWARD")

    @contextmanager
    def throttled(self, machine: int, kbit_s: int) -> Iterator[None]:
        """Limit a machine's bandwidth in each direction within the context."""
        ends = (self.namespace(machine), "eth0"), (self.namespace(HUB), f"port{machine}")
        bucket = "tbf", "rate", f"{kbit_s}kbit", "burst", "16kb", "latency", "200ms"
        for namespace, device in ends:
            _run("tc", "-n", namespace, "qdisc", "add", "dev", device, "root", *bucket)
        try:
            yield
        finally:
            for namespace, device in ends:
                _run("tc", "-n", namespace, "qdisc", "delete", "dev", device, "root")

    def confine(self, machine: int, port: int) -> None:
        """Let a machine send nothing but TCP traffic to this port of the others."""
        source = "--source", address(machine)
        to_port = "--protocol", "tcp", "--dport", str(port)
        self._iptables("-A", "FORWARD", *source, *to_port, "--jump", "ACCEPT")
        self._iptables("-A", "FORWARD", *source, "--jump", "DROP")

    def heal(self) -> None:
        """Remove all network faults except those from `losing` and `throttled`."""
        self._iptables("--flush", "FORWARD")

    def heal_except(self, machine: int, other: int) -> None:
        """Undo a `cut`, except for the link to one other machine."""
        self.split([machine], [other])
        for way in ("--source", "--destination"):
            self._iptables("-D", "FORWARD", way, address(machine), "--jump", "DROP")

    def _filter(self, what: str, sender: int, receiver: int) -> None:
        ends = ("--source", address(sender), "--destination", address(receiver))
        self._iptables(what, "FORWARD", *ends, "--jump", "DROP")

    def _iptables(self, *arguments: str) -> None:
        _run("ip", "netns", "exec", self.namespace(HUB), "iptables", "--wait", *arguments)

    # -- processes and removal ----------------------------------------------------------------

    def pids(self, machine: int | str) -> list[int]:
        """Return the PIDs of all of a machine's processes."""
        found = subprocess.run(
            ["ip", "netns", "pids", self.namespace(machine)],
            capture_output=True,
            text=True,
            timeout=_LIMIT_S,
            check=False,
        )
        return [int(pid) for pid in found.stdout.split()]

    def signal(self, machine: int | str, number: signal.Signals) -> None:
        """Signal all of a machine's processes. SIGKILL is repeated until none are left."""
        while pids := self.pids(machine):
            for pid in pids:
                try:
                    os.kill(pid, number)
                except ProcessLookupError:
                    pass
            if number != signal.SIGKILL:
                return

    def remove(self) -> None:
        """Delete the machines and kill their processes. Idempotent."""
        for name in _namespaces():
            if name.startswith(self.identity + "-"):
                self.signal(name.removeprefix(self.identity + "-"), signal.SIGKILL)
                ip("netns", "delete", name)


def address(machine: int, moves: int = 0) -> str:
    """Return a machine's original IP address, or the one after this many `moves`."""
    return f"{_subnet(machine)}.{2 + moves}"


def gateway(machine: int) -> str:
    """Return the hub's address for a machine. It stays reachable when the machine is cut off."""
    return f"{_subnet(machine)}.1"


def check() -> None:
    """Raise `NoNamespaces` if a network cannot be created here."""
    if os.geteuid() != 0:
        raise NoNamespaces("network namespaces are root's to make")
    for tool, package in (("ip", "iproute2"), ("iptables", "iptables"), ("nsenter", "util-linux")):
        if shutil.which(tool) is None:
            raise NoNamespaces(f"{tool} is not installed: apt-get install {package}")
    probe = f"{PREFIX}-{os.getpid()}-{_started_at(os.getpid())}-probe"
    try:
        ip("netns", "add", probe)
        try:
            _veth(probe, "one", probe, "other")
            _run("ip", "netns", "exec", probe, "iptables", "--wait", "--list")
        finally:
            ip("netns", "delete", probe)
    except RuntimeError as error:
        raise NoNamespaces(str(error)) from None


def networks() -> list[Network]:
    """Return all test networks on this computer, including those owned by other processes."""
    names = {name.rsplit("-", 1)[0] for name in _namespaces()}
    return [Network(name) for name in sorted(names) if IDENTITY.fullmatch(name)]


def owned(network: Network) -> bool:
    """Return whether the process that created the network is alive."""
    _, pid, started_at = network.identity.rsplit("-", 2)
    return _started_at(int(pid)) == started_at


def _started_at(pid: int) -> str:
    """Return a process's start time in ticks since boot, which distinguishes reused PIDs."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except FileNotFoundError, ProcessLookupError:
        return ""
    return fields[19]


def _subnet(machine: int) -> str:
    return f"10.77.{machine + 1}"


def _namespaces() -> list[str]:
    directory = Path("/run/netns")
    return sorted(entry.name for entry in directory.iterdir()) if directory.is_dir() else []


def _veth(namespace: str, name: str, other_namespace: str, other_name: str) -> None:
    ends = ("name", other_name, "netns", other_namespace)
    ip("link", "add", "name", name, "netns", namespace, "type", "veth", "peer", *ends)


def ip(*arguments: str) -> None:
    _run("ip", *arguments)


def _run(*command: str) -> None:
    ran = subprocess.run(command, capture_output=True, text=True, timeout=_LIMIT_S, check=False)
    if ran.returncode:
        raise RuntimeError(f"{' '.join(command)}: {ran.stderr.strip() or ran.stdout.strip()}")
