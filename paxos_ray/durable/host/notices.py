"""Tells users of mistakes that a host finds while it runs their code."""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import Final

log = logging.getLogger("paxos_ray")

MAX_NOTICES: Final = 100
"""The most different texts that one host logs."""

MAX_NOTICE_LENGTH: Final = 1_000


class Notices:
    """The warnings of one host of the actors called `name`. For any thread."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._logged: dict[str, object] = {}

    def warn(self, text: str) -> None:
        """See `ActorGroup.warn`."""
        text, mine = text[:MAX_NOTICE_LENGTH], object()
        if len(self._logged) < MAX_NOTICES and self._logged.setdefault(text, mine) is mine:
            with suppress(Exception):  # users can add filters and handlers
                log.warning("the actors %r: %s", self._name, text)
