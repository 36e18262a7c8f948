"""Builds the messages that stand in for unanswered calls. See `durable.host.placeholders`."""

from collections.abc import Iterable
from typing import NamedTuple

from paxos_ray.durable.data import pieces
from paxos_ray.durable.data.protocol import BARRIER, Placeholder, WireCall
from paxos_ray.machines.actors.calls import Change, Store, change_of
from paxos_ray.machines.actors.runs.values import PLACEHOLDER as LARGE_VALUE
from paxos_ray.machines.standard.backlog import MAX_WAITING_BYTES, BacklogCounts


class Posting(NamedTuple):
    """The `change` that adds a message, and the message's `size`."""

    change: Change[int]
    size: int


def posting(group: str, key: str, placeholder: Placeholder) -> Posting:
    """Build the message for a placeholder or a kept call."""
    payload = placeholder.pack()
    size = len(payload)
    return Posting(change_of(group, Store.deliver, key, BARRIER, payload, 0, size), size)


def kept_calls(
    group: str, caller: str, calls: Iterable[WireCall], backlog: BacklogCounts
) -> dict[int, Posting]:
    """Build the messages that store copies of these calls, indexed by call number.

    Adds the messages to the counts in `backlog`. Returns no messages if they would bring the
    group's backlog above half of its limit.
    """
    postings = {
        call.number: posting(group, call.key, Placeholder(caller, call.number, call))
        for call in calls
        if call.method != BARRIER
        # Large arguments are available only while their caller is alive.
        and len(call.payload) <= pieces.MAX_WHOLE_BYTES
        and not call.payload.startswith(LARGE_VALUE)
    }
    count = backlog["waiting"] + backlog["dead"] + len(postings)
    size = backlog["bytes"] + sum(each.size for each in postings.values())
    if 2 * count > backlog["max_waiting"] or 2 * size > MAX_WAITING_BYTES:
        return {}
    backlog["waiting"] += len(postings)
    backlog["bytes"] = size
    return postings
