"""The interface between deployment and hosts that run inside the deploying program."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING

from paxos_ray.durable.code.group_variables import SharedEnvironment

if TYPE_CHECKING:
    from paxos_ray.durable.code.program_code import ProgramCode
    from paxos_ray.durable.data.deployment_fields import Deployed


class ProgramHosts(SharedEnvironment, ABC):
    """An embedded island's `Hosts`. The methods can be called from any thread."""

    @abstractmethod
    def deploying(self, group: str) -> AbstractContextManager[None]:
        """Return a context manager for the time in which the program deploys a group.

        If the group has no hosts yet, none are started for its earlier code.
        """

    @abstractmethod
    def offer_code(self, group: str, code: ProgramCode) -> None:
        """Register code that is about to be stored, so that its hosts run the live class."""

    @abstractmethod
    def start_version(self, group: str, version: int) -> bool:
        """Record that the offered code was stored as `version`.

        Returns whether its hosts start now. They start later if the program has yet to define
        variables that open runs may need.
        """

    @abstractmethod
    def repeat_check(self, key: Hashable, check: Callable[[], None]) -> None:
        """Call `check` periodically and at shutdown. It replaces any check with the same key."""

    @abstractmethod
    def passed_code(self, group: str) -> ProgramCode | None:
        """Return the code that the program last deployed for a group."""

    @abstractmethod
    def code_for(self, group: str, deployment: Deployed) -> ProgramCode | None:
        """Return a deployment's live class, or None if its code exists only in the store."""

    @abstractmethod
    def hosts_with_other_class(self, group: str, version: int) -> list[str]:
        """Return this version's hosts that run a different copy of the passed class.

        This happens when a notebook cell is rerun, for example.
        """
