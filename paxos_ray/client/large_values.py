"""Uploads large values to the citizens and downloads them. See `wire.large_values`.

Like a log entry, a value counts as stored once more than half of the voters have it.
"""

import random
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from paxos_ray.client.interfaces import CallFailed, RemoteCall, ValueStores
from paxos_ray.client.outages import timed_out
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.large_values import Content, JoinedValue, digest_of

PATIENCE_S = 10.0
"""How long a reader waits for a citizen that has the value, in seconds."""

PIECES_AHEAD = 4
"""How many pieces a citizen may lag behind, and how many are prefetched."""

_CALL_TIMEOUT_S = 5.0  # for a small response
_PIECE_TIMEOUT_S = 30.0


class CallDeadline:
    """The deadline for a multi-stage call. `action` names the call in error messages."""

    def __init__(self, action: str, limit_s: float | None) -> None:
        self._action, self._limit_s = action, limit_s
        self._deadline = Deadline(limit_s)
        self.trouble = ""
        """Why the call may be slow, for error messages. Empty if no reason is known."""

    @property
    def left_s(self) -> float | None:
        """The remaining seconds, or None if there is no timeout. Raises `TimedOut` once expired."""
        left_s = self._deadline.timeout_s()
        if left_s == 0:
            raise timed_out(f"{self._action} took longer than {self._limit_s:g} s{self.trouble}")
        return left_s

    def within(self, max_s: float) -> float:
        """Return the remaining seconds, capped at `max_s`. Raises `TimedOut` once expired."""
        left_s = self.left_s
        return max_s if left_s is None else min(max_s, left_s)

    def result(self, call: RemoteCall, max_s: float) -> Any:
        """Return a call's result, or None if it fails or times out."""
        try:
            return call.wait(self.within(max_s))
        except CallFailed:
            return None


def is_stored(value_stores: ValueStores, content: Content, deadline: CallDeadline) -> bool:
    """Return whether more than half of the voters have the value."""
    voters, answers = _ask_voters(value_stores, content, deadline)
    return 2 * sum(map(bool, answers.values())) > len(voters)


def is_lost(value_stores: ValueStores, content: Content, deadline: CallDeadline) -> bool:
    """Return whether the live voters form a majority and all report the value as missing."""
    voters, answers = _ask_voters(value_stores, content, deadline)
    return 2 * len(answers) > len(voters) and all(has is False for has in answers.values())


def _ask_voters(
    value_stores: ValueStores, content: Content, deadline: CallDeadline
) -> tuple[tuple[str, ...], dict[str, bool | None]]:
    """Return all voters, and whether each live one has the value (None if it did not respond)."""
    voters, living = value_stores.voters(deadline.within(_CALL_TIMEOUT_S))
    calls = {id: value_stores.has(id, content) for id in living}
    timeout_s = _CALL_TIMEOUT_S + content.verify_s
    return voters, {id: deadline.result(call, timeout_s) for id, call in calls.items()}


def prolong(value_stores: ValueStores, contents: Iterable[Content], deadline: CallDeadline) -> None:
    """Touch these values, so that the voters keep them for another minute without a key."""
    _, living = value_stores.voters(deadline.within(_CALL_TIMEOUT_S))
    for content in contents:
        for id in living:
            value_stores.has(id, content)


def send(value_stores: ValueStores, packed: JoinedValue, deadline: CallDeadline) -> bool:
    """Send a value to the voters that are missing it and return whether it is now stored.

    Raises `StorageError` if too few voters have space for it.
    """
    content = packed.content
    voters, answers = _ask_voters(value_stores, content, deadline)
    in_flight: dict[str, deque[RemoteCall]] = {
        id: deque() for id, has in answers.items() if not has
    }
    silent: list[str] = []
    full: list[StorageError] = []

    def await_piece(id: str, max_s: float) -> bool:
        """Wait for a citizen to accept its next piece and return whether it did.

        If it did not, the coordinator copies the value to it later.
        """
        try:
            if deadline.result(in_flight[id].popleft(), max_s) is not None:
                return True
            silent.append(id)
        except StorageError as error:
            full.append(error)
            for call in in_flight[id]:  # Ray would print errors that were never retrieved
                with suppress(StorageError):
                    deadline.result(call, _CALL_TIMEOUT_S)
        del in_flight[id]
        return False

    for number, piece in enumerate(packed.pieces()):
        if not in_flight:
            break
        for id, call in value_stores.keep(list(in_flight), content, number, piece).items():
            in_flight[id].append(call)
        for id, calls in list(in_flight.items()):
            if len(calls) > PIECES_AHEAD:
                await_piece(id, _PIECE_TIMEOUT_S)
    piece_deadline = Deadline(_PIECE_TIMEOUT_S)  # the citizens receive concurrently
    for id, calls in list(in_flight.items()):
        while calls and await_piece(id, piece_deadline.left_s()):
            piece_deadline = Deadline(_PIECE_TIMEOUT_S)
    if full and 2 * (len(answers) - len(full)) <= len(voters):
        raise full[0]
    if silent:
        deadline.trouble = f": {' and '.join(silent)} did not accept the value from this process"
    return is_stored(value_stores, content, deadline)


def fetch(value_stores: ValueStores, content: Content, deadline: CallDeadline) -> bytearray | None:
    """Return a value's bytes, or None if no responsive citizen has an intact copy."""
    _, living = value_stores.voters(deadline.within(_CALL_TIMEOUT_S))
    leader, others = living[:1], list(living[1:])
    random.shuffle(others)  # spread readers across the citizens
    for id in (*others, *leader):
        if deadline.result(value_stores.has(id, content), _CALL_TIMEOUT_S + content.verify_s):
            value = _fetch_from(value_stores, id, content, deadline)
            if value is not None and digest_of([memoryview(value)]) == content.id:
                return value
    return None


def _fetch_from(
    value_stores: ValueStores, id: str, content: Content, deadline: CallDeadline
) -> bytearray | None:
    value, offset = bytearray(content.size), 0
    calls: deque[RemoteCall] = deque()
    for number in range(content.pieces + PIECES_AHEAD):
        if number < content.pieces:
            calls.append(value_stores.read(id, content, number))
        if number >= PIECES_AHEAD or number >= content.pieces:
            if not calls:
                break
            piece = deadline.result(calls.popleft(), _PIECE_TIMEOUT_S)
            if piece is None:
                return None
            value[offset : offset + len(piece)] = piece
            offset += len(piece)
    return value if offset == content.size else None
