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

from paxos_ray.client.interfaces import Call, CallFailed, Keepers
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


class Limit:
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

    def result(self, call: Call, most_s: float) -> Any:
        """The result of a call; None if it has failed or takes longer."""
        try:
            return call.wait(self.within(most_s))
        except CallFailed:
            return None


def is_kept(keepers: Keepers, content: Content, limit: Limit) -> bool:
    """Whether more than half of the voters have the value."""
    voters, answers = _ask_voters(keepers, content, limit)
    return 2 * sum(map(bool, answers.values())) > len(voters)


def is_lost(keepers: Keepers, content: Content, limit: Limit) -> bool:
    """Whether all living voters answer that they lack the value, and they are a majority."""
    voters, answers = _ask_voters(keepers, content, limit)
    return 2 * len(answers) > len(voters) and all(has is False for has in answers.values())


def _ask_voters(
    keepers: Keepers, content: Content, limit: Limit
) -> tuple[tuple[str, ...], dict[str, bool | None]]:
    """All voters, and whether each living one has the value: None if it does not answer."""
    voters, living = keepers.voters(limit.within(_ASK_S))
    asked = {id: keepers.has(id, content) for id in living}
    return voters, {id: limit.result(call, _ASK_S + content.verify_s) for id, call in asked.items()}


def prolong(keepers: Keepers, contents: Iterable[Content], limit: Limit) -> None:
    """Use these values, so that the voters keep them for another minute without a key."""
    _, living = keepers.voters(limit.within(_ASK_S))
    for content in contents:
        for id in living:
            keepers.has(id, content)


def send(keepers: Keepers, packed: Sendable, limit: Limit) -> bool:
    """Send a value to the voters that lack it. Returns whether it is kept. Raises `StorageError` if
    too few of them have room for it."""
    content = packed.content
    voters, answers = _ask_voters(keepers, content, limit)
    under_way: dict[str, deque[Call]] = {id: deque() for id, has in answers.items() if not has}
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
        for id, call in keepers.keep(list(under_way), content, number, piece).items():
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
    return is_kept(keepers, content, limit)


def fetch(keepers: Keepers, content: Content, limit: Limit) -> bytearray | None:
    """The bytes of a value; None if no citizen that answers has an intact copy."""
    _, living = keepers.voters(limit.within(_ASK_S))
    leader, others = living[:1], list(living[1:])
    random.shuffle(others)  # so that readers use all of them
    for id in (*others, *leader):
        if limit.result(keepers.has(id, content), _ASK_S + content.verify_s):
            found = _fetch_from(keepers, id, content, limit)
            if found is not None and digest_of([memoryview(found)]) == content.id:
                return found
    return None


def _fetch_from(keepers: Keepers, id: str, content: Content, limit: Limit) -> bytearray | None:
    found, at = bytearray(content.size), 0
    calls: deque[Call] = deque()
    for number in range(content.pieces + AHEAD):
        if number < content.pieces:
            calls.append(keepers.read(id, content, number))
        if number >= AHEAD or number >= content.pieces:
            if not calls:
                break
            piece = limit.result(calls.popleft(), _PIECE_S)
            if piece is None:
                return None
            found[at : at + len(piece)] = piece
            at += len(piece)
    return found if at == content.size else None
