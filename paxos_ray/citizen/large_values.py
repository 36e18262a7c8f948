"""A citizen's methods for large values. See `value_store` for how it keeps them."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import ray

from paxos_ray.citizen.value_store import LargeValues, ObjectStore
from paxos_ray.core import Legislator
from paxos_ray.machines.paging.paged_map import Pages
from paxos_ray.machines.standard.map import Map
from paxos_ray.serving.applied_log import AppliedLog
from paxos_ray.storage.large_values import ValueFiles, folder_of
from paxos_ray.wire.large_values import REFERENCES_MAP, Content, by_content
from paxos_ray.wire.reports import Identity

VALUES, KEEPERS = "values", 2
"""The kind of calls for large values, and how many threads a citizen has for them."""

_SCRUB_PAUSE = 20
"""The pause after a scrub, as a multiple of its duration, up to `_SCRUB_PAUSE_S` seconds."""

_SCRUB_PAUSE_S = 600.0


class KeepingValues:
    """The methods of a citizen for large values. Most run on threads of their own."""

    _lock: Any
    _identity: Identity
    _chronicle: AppliedLog
    _legislator: Legislator
    _large_values: LargeValues

    def _keep_values(self, file: Path | None, sync: bool) -> None:
        """Begin. `file` is the citizen's, if it has one."""
        pieces = ObjectStore() if file is None else ValueFiles(folder_of(file), sync)
        self._large_values = LargeValues(pieces)
        self._scrubbing = threading.Lock()

    def keep_piece(self, content: tuple[Any, ...], number: int, piece: bytes | None) -> bool:
        """See `LargeValues.hold`. `piece` is None if the citizen that was to send it could not."""
        return piece is not None and self._large_values.hold(Content(*content), number, piece)

    @ray.method(concurrency_group=VALUES)
    def has_value(self, content: tuple[Any, ...]) -> bool:
        """See `LargeValues.has`."""
        return self._large_values.has(Content(*content))

    def read_piece(self, content: tuple[Any, ...], number: int) -> bytes | None:
        """See `LargeValues.piece`."""
        return self._large_values.piece(Content(*content), number)

    @ray.method(concurrency_group=VALUES)
    def lacking_values(
        self, most: int
    ) -> tuple[int, Sequence[tuple[Any, ...]], Sequence[Sequence[str]]]:
        """How many large values the state of this citizen mentions, at most `most` of those that it
        lacks, and the keys in `REFERENCES_MAP` of each. Deletes others, see `LargeValues.lacking`.
        A voter also looks for damaged copies, in the background."""
        with self._lock:
            rows, government = self._mentioned(), self._legislator.government
        mentioned = by_content(mentions_in(rows))
        lacking = self._large_values.lacking(mentioned)[:most]
        votes = government is not None and self._identity.id in government.parliament
        if mentioned and votes and self._scrubbing.acquire(blocking=False):
            arguments = self._large_values, list(mentioned), self._scrubbing
            threading.Thread(target=_scrub, args=arguments, name="scrub", daemon=True).start()
        return len(mentioned), [tuple(c) for c in lacking], [mentioned[c] for c in lacking]

    def _mentioned(self) -> Pages[str, Any] | None:
        """A copy of the entries of `REFERENCES_MAP`. The caller holds the lock."""
        map = self._chronicle.replica.standard(REFERENCES_MAP, Map)
        return None if map is None else map.rows()


def mentions_in(rows: Pages[str, Any] | None) -> Iterator[tuple[str, Any]]:
    """The keys and values in a copy of the entries of `REFERENCES_MAP`."""
    return ((key, row[0]) for key, row in (() if rows is None else rows.items()))


def _scrub(values: LargeValues, contents: list[Content], held: threading.Lock) -> None:
    began = time.monotonic()
    try:
        values.scrub(contents)
        time.sleep(min(_SCRUB_PAUSE_S, _SCRUB_PAUSE * (time.monotonic() - began)))
    finally:
        held.release()
