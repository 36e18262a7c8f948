"""Pickles that are too large for the log. They go to the voters as large values, and a small
*placeholder* takes their place in calls, messages, journals and replies.

The sender first *lends* the value, with a key that ends with its session. Then a run keeps it: see
`machines.actors.runs.values`. So the value has a key at all times, and a sender that dies leaves
nothing behind. All functions here block while bytes move.
"""

from __future__ import annotations

import json
import logging
import pickle
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, NamedTuple, TypeVar
from uuid import uuid4

from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.flow_control import in_event_loop
from paxos_ray.client.large_values import CallDeadline, fetch, is_lost, is_stored, send
from paxos_ray.client.response import Response
from paxos_ray.client.steps import current_step, is_in_step
from paxos_ray.client.tracing import untraced
from paxos_ray.durable.calling.port import call_store
from paxos_ray.durable.data.values import MESSAGE_BYTES
from paxos_ray.handles.large_map import PATIENCE_S
from paxos_ray.machines.actors.calls import Change, Store, change_of
from paxos_ray.machines.actors.runs.values import (
    PLACEHOLDER,
    REFERENCES_MAP,
    key_of_value,
    stored_keys,
)
from paxos_ray.machines.context import current_context
from paxos_ray.machines.errors import TooLarge
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import Operation
from paxos_ray.retry import Deadline
from paxos_ray.wire.errors import OutcomeUnknown, StorageError, TimedOut, UpgradeNeeded, ValueLost
from paxos_ray.wire.large_values import Content, PackedValue, unpack_value

T = TypeVar("T")

log = logging.getLogger("paxos_ray")

LARGE_BYTES: Final = (1 << 30) + (1 << 16)
"""The limit for a large pickle: 1 GiB, and room for what pickling adds to it."""

_RETRY_DELAY_S: Final = 0.2


class RunName(NamedTuple):
    """The run `id` of the actor with the encoded `key` in a `group`."""

    group: str
    key: str
    id: str

    def keeping(self, content: Content, change: Operation | None = None) -> Change[Any]:
        """The operation that lets the run keep a value, together with a `change` of its store."""
        _, method, arguments = change or ("", "", ())
        value = self.key, self.id, content.id, content.reference
        return change_of(self.group, Store.keep_value, *value, method, arguments)

    def sharing(self, client: Client, pickled: bytes, digest: str = "") -> Change[None] | None:
        """The operation that lets the run keep each `Stored` in a large pickle, which the store
        cannot see. With its `digest`, so does each run that gets that pickle by reference. None
        if there is nothing to do."""
        keys = stored_keys(pickled) if client.level >= Feature.DEPENDENT_RUNS else []
        arguments = self.key, self.id, keys, digest
        return change_of(self.group, Store.share_values, *arguments) if keys else None


def placeholder(content: Content, is_call: bool = False) -> bytes:
    """The payload for a large result, or for the large arguments of a call. To those who read
    pickles without code, it is the pickle of `LargeValue(size=…)`. The reference follows it."""
    as_arguments = b"\x85}\x86" if is_call else b""
    reference = json.dumps(content.reference).encode()
    return b"%b)R}Vsize\nI%d\nsb%b.\n%b" % (PLACEHOLDER, content.size, as_arguments, reference)


def content_of(payload: bytes) -> Content | None:
    """The value that a payload stands for; None if it is no placeholder."""
    if not payload.startswith(PLACEHOLDER):
        return None
    _, _, reference = payload.rpartition(b"\n")
    return readable(json.loads(reference))


def readable(reference: Any) -> Content:
    """The content of a reference. Raises `UpgradeNeeded`."""
    content = Content.from_reference(reference)
    if content is None:
        raise UpgradeNeeded("a later release of paxos_ray has stored this value: install it")
    return content


def expand(client: Client, payload: bytes, limit_s: float | None = None) -> bytes:
    """The pickle that a payload is, or stands for. Raises as `read`."""
    content = content_of(payload)
    return payload if content is None else read(client, content, limit_s)


def read(client: Client, content: Content, limit_s: float | None = None) -> bytes:
    """A large pickle. It waits while the island is away. Raises `ValueLost`, `TimedOut`."""
    stores = client.link.value_stores
    deadline = CallDeadline("reading a large value", limit_s)
    patience = Deadline(PATIENCE_S)
    while (stored := fetch(stores, content, deadline)) is None:
        if patience.expired and is_lost(stores, content, deadline):
            raise ValueLost(
                f"no citizen has a run's value of {content.size:,} bytes: the run was deleted, or "
                "all copies are lost. Start the run again"
            )
        if (error := client.closed_by) is not None:
            raise error
        time.sleep(_RETRY_DELAY_S)
    return bytes(unpack_value(stored))


def keep(
    client: Client, run: RunName, pickled: bytes, subject: str, by_reference: bool = False
) -> Content:
    """Store a pickle for a run. It waits while the island is away. Raises as `Loan`."""
    content = Loan(client, pickled, subject, run).content
    sharing = run.sharing(client, pickled, content.id if by_reference else "")
    if sharing is not None:
        with_patience(lambda: call_store(client, sharing, None))
    return content


def lend_arguments(client: Client, method: str, pickled: bytes) -> Loan:
    """Lend the large arguments of a call that is about to be made. Raises as `Loan`."""
    subject = f"the arguments of {method}"
    is_step = current_step.get() is not None
    if is_step and in_event_loop():
        advice = "A coroutine step must pass them in a thread, with asyncio.to_thread"
        raise refusal(subject, pickled, advice)
    if not is_step and current_context.get() is not None:
        raise refusal(subject, pickled, "Only a program or a step can pass more")
    return Loan(client, pickled, subject)


def refusal(subject: str, pickled: bytes, advice: str) -> TooLarge:
    """The error for arguments that cannot be large where they are."""
    limit = f"the limit here is {MESSAGE_BYTES:,}"
    return TooLarge(f"{subject} have {len(pickled):,} bytes, and {limit}. {advice}")


def check_size(subject: str, size: int) -> None:
    """Raises `TooLarge` for a pickle above `LARGE_BYTES`."""
    if size > LARGE_BYTES:
        raise TooLarge(
            f"{subject} would take {size:,} bytes, and the limit is 1 GiB: write such data to "
            "files, and pass their paths"
        )


class Loan:
    """Sends a pickle to the voters, who keep it until `end`, or else as long as the `run` does.
    Errors name it by `subject`. Raises `TooLarge`, `StorageError`; and the errors of an outage,
    unless it is for a `run` or a step."""

    def __init__(
        self, client: Client, pickled: bytes, subject: str, run: RunName | None = None
    ) -> None:
        check_size(subject, len(pickled))
        self._client = client
        self._key = key_of_value("lent", uuid4().hex)
        self._deletion = REFERENCES_MAP, "map.delete", (self._key,)
        packed = PackedValue(pickle.PickleBuffer(pickled))
        self.content = packed.content
        is_patient = run is not None or is_in_step()
        try:
            with ending_on_error(self):
                while not with_patience(lambda: untraced(self._store, packed, run), is_patient):
                    time.sleep(_RETRY_DELAY_S)
        except StorageError as error:
            why = f"{error.why}, so {subject} ({len(pickled):,} bytes) could not be stored"
            advice = "make room, or delete runs or other values and wait a minute"
            raise StorageError(error.path, f"{why}: {advice}") from None

    def end(self) -> None:
        """Delete the loan's key, after this process's earlier writes. For any thread; it does not
        wait."""
        shared_loop().call_soon_threadsafe(self._client.submit, self._deletion, Response(), False)

    def end_with(self, response: Response[Any]) -> None:
        """Call `end` when a call is answered. An outage also calls the callbacks of a response."""
        if response.done():
            self.end()
        else:
            response.when_done(lambda: self.end_with(response))

    def _store(self, packed: PackedValue, run: RunName | None) -> bool:
        """Returns whether the value has its keys, and the voters have it."""
        client = self._client
        stores = client.link.value_stores
        deadline = CallDeadline("storing a large value", None)
        if not send(stores, packed, deadline):
            if deadline.trouble:
                log.warning("a run's value is not stored yet%s. It is sent again", deadline.trouble)
            client.read((REFERENCES_MAP, "map.revision", ())).result()  # raises in an outage
            return False
        # An archive copies a value when it sees this write.
        arguments = self._key, self.content.reference, None, True
        client.write((REFERENCES_MAP, "map.put", arguments)).result()
        if run is not None:
            call_store(client, run.keeping(self.content), None)
            client.write(self._deletion).result()
        return is_stored(stores, self.content, deadline)  # it had no key for a while


@contextmanager
def ending_on_error(loan: Loan | None) -> Iterator[None]:
    """End a loan, if there is one, if this block raises."""
    try:
        yield
    except BaseException:
        if loan is not None:
            loan.end()
        raise


def with_patience(work: Callable[[], T], is_patient: bool = True) -> T:
    """The result of work that is safe to repeat. If it `is_patient`, an outage does not fail it."""
    while is_patient:
        with suppress(TimedOut, OutcomeUnknown):
            return work()
        time.sleep(_RETRY_DELAY_S)
    return work()
