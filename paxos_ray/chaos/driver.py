"""Drivers: operator-supplied programs that inject network and node failures.

Ray cannot cause these failures itself. A driver can be, for example, a script that calls `iptables`
or a cloud provider's CLI. It is called with one of these commands and exits with 0 when it is done:

    hosts               print the addresses of the nodes that may be broken, one per line
    block FROM TO …     silently drop all traffic from the first address to the second, for any
                        number of pairs
    heal                undo every `block`
    kill ADDRESS        kill all Ray processes on this node
    start ADDRESS       stop any remaining Ray processes on this node and restart Ray
"""

import shlex
import subprocess
from collections.abc import Iterable
from typing import Protocol, override

from paxos_ray.chaos.errors import DriverFailed

TIMEOUT_S = 60.0


class Driver(Protocol):
    """Injects network and node failures.

    Nodes are identified by their Ray addresses. Any method can raise `DriverFailed`.
    """

    def hosts(self) -> list[str]:
        """Return the nodes that may be broken.

        The list must not include Ray's head node or this process's node.
        """

    def block(self, pairs: Iterable[tuple[str, str]]) -> None:
        """Drop all traffic from the first address of each pair to the second."""

    def heal(self) -> None:
        """Undo every `block`."""

    def kill(self, address: str) -> None:
        """Kill all Ray processes on the node."""

    def start(self, address: str) -> None:
        """Restart Ray on the node."""


class Program(Driver):
    """A driver that runs an external program, as described in the module docstring.

    Args:
        command: The command line, to which `hosts`, `block` and so on are appended.
    """

    def __init__(self, command: str) -> None:
        self._command = shlex.split(command)
        if not self._command:
            raise DriverFailed("the driver's command is empty")

    @override
    def hosts(self) -> list[str]:
        return self._run("hosts").split()

    @override
    def block(self, pairs: Iterable[tuple[str, str]]) -> None:
        self._run("block", *(address for pair in pairs for address in pair))

    @override
    def heal(self) -> None:
        self._run("heal")

    @override
    def kill(self, address: str) -> None:
        self._run("kill", address)

    @override
    def start(self, address: str) -> None:
        self._run("start", address)

    def _run(self, *words: str) -> str:
        line = shlex.join([*self._command, *words])
        try:
            ran = subprocess.run(
                [*self._command, *words],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=TIMEOUT_S,
                check=False,
            )
        except (OSError, subprocess.TimeoutExpired) as error:
            raise DriverFailed(f"{line}: {error}") from None
        if ran.returncode:
            output = (ran.stderr.strip() or ran.stdout.strip()).splitlines()
            raise DriverFailed(
                f"{line}: exit code {ran.returncode}: {output[-1] if output else ''}"
            )
        return ran.stdout
