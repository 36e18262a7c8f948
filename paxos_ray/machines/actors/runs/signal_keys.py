"""Idempotency keys for signals (since `Feature.SIGNAL_KEYS`).

The keys belong to the run that received the signals. They survive its retries, continuations and
end, and are deleted with it. The automatic keys of a step's signals are not stored here, because
they must last as long as that step (rule "lifetimes").
"""

from typing import Final

from paxos_ray.machines.actors.schema.holders import tag_of
from paxos_ray.machines.actors.schema.run_rows import RunRecord
from paxos_ray.machines.actors.schema.signal_rows import KeyList, SignalKey
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.standard.table import span

# These numbers are part of `Feature.SIGNAL_KEYS`.

MAX_KEYS: Final = 100_000
MIN_AGE_MS: Final = 86_400_000
"""The age at which a run drops keys beyond its newest `MAX_KEYS`.

This keeps a run that never ends from filling the island.
"""

_DROPPED_PER_KEY: Final = 8  # more than one, so that the list shrinks after a burst


class SignalKeys:
    """The signal keys of a group's runs."""

    __slots__ = ("_keys", "_lists")

    def __init__(self, tables: Tables) -> None:
        self._keys = tables.signal_keys
        self._lists = tables.signal_key_lists

    def digest_of(self, run: RunRecord, key: str) -> bytes | None:
        """Return the digest of the signal that a run received with this key, if any."""
        found = self._keys.get((run.number, tag_of(key)))
        return None if found is None else found.digest

    def add(self, run: RunRecord, key: str, digest: bytes, stamp: int) -> None:
        """Store a key that the run does not have yet."""
        tag = tag_of(key)
        self._keys.add((run.number, tag), tuple(SignalKey(digest, stamp)))
        length, oldest, newest = self._lists.get(run.number) or KeyList(0, tag, tag)
        if length:
            previous = run.number, newest
            self._keys.put(previous, self._keys[previous]._replace(next_tag=tag))
        length += 1
        for _ in range(min(length - MAX_KEYS, _DROPPED_PER_KEY)):
            row = self._keys[run.number, oldest]
            if stamp - row.stamp < MIN_AGE_MS:
                break
            self._keys.pop((run.number, oldest))
            oldest = row.next_tag
            length -= 1
        self._lists.put(run.number, KeyList(length, oldest, tag))

    def remove(self, run: RunRecord) -> None:
        """Remove all keys of a run, without reading them."""
        if self._lists.pop(run.number) is not None:
            self._keys.clear(*span(run.number))
