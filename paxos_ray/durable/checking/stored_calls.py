"""Reads the pending calls in a group's store.

These are timers and messages, including the messages that start or signal runs.
"""

import pickle
from collections.abc import Iterator
from typing import NamedTuple

from paxos_ray.durable.data.protocol import BARRIER, DELETE, Placeholder
from paxos_ray.durable.workflows.client.request_names import user_name
from paxos_ray.machines.actors.calls import Store, StoreReader
from paxos_ray.machines.actors.schema.answers import MailPage, TimerCall
from paxos_ray.machines.actors.schema.keys import SLOTS
from paxos_ray.machines.actors.schema.rows import parser_of
from paxos_ray.machines.actors.schema.run_rows import FOR_RUNS, SIGNAL_RUN


class StoredCall(NamedTuple):
    """A pending call to an actor.

    Attributes:
        key: The actor's encoded key.
        timer: The name of the call's timer, if any.
        id: The message or run ID. Empty if the call is not due yet.
        signal: The name of the signal, if the call is one. Signals have no method.
    """

    key: str
    method: str
    payload: bytes
    timer: str
    id: str = ""
    signal: str | None = None


def stored_calls(ask: StoreReader) -> Iterator[StoredCall]:
    """Yield all pending calls, using `ask` to query the store.

    Timers are read first, because a timer turns into a message.
    """
    for calls in (_timers(ask), _messages(ask)):
        for call in calls:
            if call.method == SIGNAL_RUN:
                name, payload = pickle.loads(call.payload)
                yield call._replace(method="", payload=payload, signal=user_name(name))
            elif call.method == BARRIER:
                kept = Placeholder.unpack(call.payload).call
                if kept is not None and kept.method != DELETE:
                    yield call._replace(method=kept.method, payload=kept.payload)
            elif call.method not in ("", *FOR_RUNS):
                # The excluded messages do not call a method of the class.
                yield call


def _timers(ask: StoreReader) -> Iterator[StoredCall]:
    for is_wall_time in (False, True):
        start = "", 0
        while page := ask(Store.timer_calls, is_wall_time, *start):
            for timer in map(parser_of(TimerCall), page):
                yield StoredCall(timer.key, timer.method, timer.payload, timer.name)
                start = timer.key, timer.id + 1


def _messages(ask: StoreReader) -> Iterator[StoredCall]:
    unread = dict.fromkeys(range(SLOTS), 0)  # the last message number read from each slot
    while unread:
        answers = ask(Store.fetch, [("mail", slot, after) for slot, after in unread.items()])
        for slot, page in zip(list(unread), map(MailPage.parse, answers), strict=False):
            for number, mail in page.messages.items():
                yield StoredCall(mail.key, mail.method, mail.payload, mail.timer_name, mail.id)
                unread[slot] = number
            if page.last_message is not None:
                del unread[slot]
