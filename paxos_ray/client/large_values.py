"""Sends large values to the citizens, and reads them there: see `wire.large_values`.

A value is kept once more than half of the voters have it, like an entry of the log.
"""

from __future__ import annotations

import random
import time
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any, Protocol

from paxos_ray.client.interfaces import CallFailed, RemoteCall, ValueStores
from paxos_ray.wire.errors import StorageError, TimedOut
from paxos_ray.wire.large_values import Content, digest_of

AHEAD = 4
"""How many pieces a citizen may be behind, and how many are requested in advance."""

_ASK_S = 5.0  # for a short answer
_PIECE_S = 30.0


class Sendable(Protocol):
    """A value as bytes: a `Packed` one, or one that was read from a file."""

    content: Content

    def pieces(self) -> Iterator[bytes]:
        """The pieces, in order."""


class CallDeadline:
    """The time limit of a call that has several steps."""

    def __init__(self, what: str, limit_s: float | None) -> None:
        self._what, self._limit_s = what, limit_s
        self._began = time.monotonic()
        self.trouble = ""
        """Why it may take long, for errors; empty if nothing is known."""

    @property
    def left_s(self) -> float | None:
        """The seconds that are left; None if there is no limit. Raises `TimedOut`."""
        if self._limit_s is None:
            return None
        left_s = self._limit_s - (time.monotonic() - self._began)
        if left_s <= 0:
            raise TimedOut(f"{self._what} took longer than {self._limit_s:g} s{self.trouble}")
        return left_s

    def within(self, most_s: float) -> float:
        """The same, but at most `most_s`."""
        left_s = self.left_s
        return most_s if left_s is None else min(most_s, left_s)

    def result(self, call: RemoteCall, most_s: float) -> Any:
        """The result of a call; None if it has failed or takes longer."""
        try:
            return call.wait(self.within(most_s))
        except CallFailed:
            return None


def is_stored(value_stores: ValueStores, content: Content, limit: CallDeadline) -> bool:
    """Whether more than half of the voters have the value."""
    voters, answers = _ask_voters(value_stores, content, limit)
    return 2 * sum(map(bool, answers.values())) > len(voters)


def is_lost(value_stores: ValueStores, content: Content, limit: CallDeadline) -> bool:
    """Whether all living voters answer that they lack the value, and they are a majority."""
    voters, answers = _ask_voters(value_stores, content, limit)
    return 2 * len(answers) > len(voters) and all(has is False for has in answers.values())


def _ask_voters(
    value_stores: ValueStores, content: Content, limit: CallDeadline
) -> tuple[tuple[str, ...], dict[str, bool | None]]:
    """All voters, and whether each living one has the value: None if it does not answer."""
    voters, living = value_stores.voters(limit.within(_ASK_S))
    asked = {id: value_stores.has(id, content) for id in living}
    return voters, {id: limit.result(call, _ASK_S + content.verify_s) for id, call in asked.items()}


def prolong(value_stores: ValueStores, contents: Iterable[Content], limit: CallDeadline) -> None:
    """Use these values, so that the voters keep them for another minute without a key."""
    _, living = value_stores.voters(limit.within(_ASK_S))
    for content in contents:
        for id in living:
            value_stores.has(id, content)


def send(value_stores: ValueStores, packed: Sendable, limit: CallDeadline) -> bool:
    """Send a value to the voters that lack it. Returns whether it is kept. Raises `StorageError` if
    too few of them have room for it."""
    content = packed.content
    voters, answers = _ask_voters(value_stores, content, limit)
    under_way: dict[str, deque[RemoteCall]] = {
        id: deque() for id, has in answers.items() if not has
    }
    silent: list[str] = []
    full: list[StorageError] = []

    def await_piece(id: str, most_s: float) -> bool:
        """Whether this citizen has taken its next piece. If not, the coordinator will see to it."""
        try:
            if limit.result(under_way[id].popleft(), most_s) is not None:
                return True
            silent.append(id)
        except StorageError as error:
            full.append(error)
            for call in under_way[id]:  # Ray would print errors that nobody has read
                with suppress(StorageError):
                    limit.result(call, _ASK_S)
        del under_way[id]
        return False

    for number, piece in enumerate(packed.pieces()):
        if not under_way:
            break
        for id, call in value_stores.keep(list(under_way), content, number, piece).items():
            under_way[id].append(call)
        for id, calls in list(under_way.items()):
            if len(calls) > AHEAD:
                await_piece(id, _PIECE_S)
    until = time.monotonic() + _PIECE_S  # they all receive at the same time
    for id, calls in list(under_way.items()):
        while calls and await_piece(id, max(0.0, until - time.monotonic())):
            until = time.monotonic() + _PIECE_S
    if full and 2 * (len(answers) - len(full)) <= len(voters):
        raise full[0]
    if silent:
        limit.trouble = f": {' and '.join(silent)} did not take the value from this process"
    return is_stored(value_stores, content, limit)


def fetch(value_stores: ValueStores, content: Content, limit: CallDeadline) -> bytearray | None:
    """The bytes of a value; None if no citizen that answers has an intact copy."""
    _, living = value_stores.voters(limit.within(_ASK_S))
    leader, others = living[:1], list(living[1:])
    random.shuffle(others)  # so that readers use all of them
    for id in (*others, *leader):
        if limit.result(value_stores.has(id, content), _ASK_S + content.verify_s):
            found = _fetch_from(value_stores, id, content, limit)
            if found is not None and digest_of([memoryview(found)]) == content.id:
                return found
    return None


def _fetch_from(
    value_stores: ValueStores, id: str, content: Content, limit: CallDeadline
) -> bytearray | None:
    found, at = bytearray(content.size), 0
    calls: deque[RemoteCall] = deque()
    for number in range(content.pieces + AHEAD):
        if number < content.pieces:
            calls.append(value_stores.read(id, content, number))
        if number >= AHEAD or number >= content.pieces:
            if not calls:
                break
            piece = limit.result(calls.popleft(), _PIECE_S)
            if piece is None:
                return None
            found[at : at + len(piece)] = piece
            at += len(piece)
    return found if at == content.size else None
