"""Finds the caller's `agent.override`, which Pydantic AI keeps in context variables."""

import sys
from collections.abc import Hashable
from contextvars import ContextVar, copy_context
from typing import Any, Final

from paxos_ray.machines.context import current_context
from paxos_ray.system.logs import log

LIBRARY: Final = "pydantic_ai"
_PREFIX: Final = "_override_"  # the name prefix of variables set by `agent.override`

type Overrides = tuple[tuple[ContextVar[Any], Any], ...]


def current_overrides() -> Overrides:
    """Return the override variables set in the current context, with their values."""
    return tuple(each for each in copy_context().items() if each[0].name.startswith(_PREFIX))


class OverrideWarning:
    """An embedded island's `Client.on_send` hook, which warns about agent overrides.

    Runs outlive the program, so they cannot keep an override. A test that expects them to would
    call the real provider.
    """

    def __init__(self, island: str) -> None:
        self._island = island
        self._has_warned = False

    def __call__(self, _: Hashable) -> None:
        """Warn on the first call made inside an override."""
        if self._has_warned or LIBRARY not in sys.modules or current_context.get() is not None:
            return
        if current_overrides():
            self._has_warned = True
            log.warning(
                "agent.override does not reach the embedded island %r, whose agents keep their own "
                "models and tools. In a test, use paxos_ray.testing.island()",
                self._island,
            )
