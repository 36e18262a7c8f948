"""What a deployment needs of hosts that are a part of the deploying program."""

from __future__ import annotations

from abc import ABC, abstractmethod
from contextlib import AbstractContextManager


class ProgramHosts(ABC):
    """The `Hosts` of an embedded island. Its methods are for any thread."""

    @abstractmethod
    def deploying(self, group: str) -> AbstractContextManager[None]:
        """Within this `with` block, the program passes the class of a group. If that has no hosts
        yet, it gets none for its earlier code."""

    @abstractmethod
    def start_version(self, group: str, version: int) -> None:
        """The store has the passed class as this version, so its hosts can start."""
