"""What a deployment needs of hosts that are a part of the deploying program."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING

from paxos_ray.durable.code.group_variables import SharedEnvironment

if TYPE_CHECKING:
    from paxos_ray.durable.code.program_code import ProgramCode
    from paxos_ray.durable.data.deployment_fields import Deployed


class ProgramHosts(SharedEnvironment, ABC):
    """The `Hosts` of an embedded island. Its methods are for any thread."""

    @abstractmethod
    def deploying(self, group: str) -> AbstractContextManager[None]:
        """Within this `with` block, the program passes the class of a group. If that has no hosts
        yet, it gets none for its earlier code."""

    @abstractmethod
    def offer_code(self, group: str, code: ProgramCode) -> None:
        """This code is about to be stored. Hosts of its deployment are to run the live class."""

    @abstractmethod
    def start_version(self, group: str, version: int) -> bool:
        """The store has the offered code as this version. Returns whether its hosts start now. They
        start later if the program has yet to define variables that open runs may need."""

    @abstractmethod
    def repeat_check(self, key: Hashable, check: Callable[[], None]) -> None:
        """Call `check` periodically and at shutdown. It replaces any check with the same key."""

    @abstractmethod
    def passed_code(self, group: str) -> ProgramCode | None:
        """The code that the program has last deployed for a group."""

    @abstractmethod
    def code_for(self, group: str, deployment: Deployed) -> ProgramCode | None:
        """The live class of a deployment; None if only the store has its code."""

    @abstractmethod
    def hosts_with_other_class(self, group: str, version: int) -> list[str]:
        """The hosts of this version that run a copy of the passed class, as after a notebook's cell
        has run again."""
