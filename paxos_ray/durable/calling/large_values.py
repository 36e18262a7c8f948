"""Stores and reads pickles that are too large for the log.

These pickles are sent to the voters as large values, and a small *placeholder* replaces them in
calls, messages, journals and replies.

The sender first *lends* the value under a key that expires with its session. A run then retains it
(see `machines.actors.runs.values`). This way the value always has a key, and a sender that dies
leaves nothing behind. All functions in this module block while they transfer data.
"""

import json
import pickle
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, NamedTuple
from uuid import uuid4

from paxos_ray.client import blocking
from paxos_ray.client.client import Client
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.client.flow_control import in_event_loop
from paxos_ray.client.large_values import PATIENCE_S, CallDeadline, fetch, is_lost, is_stored, send
from paxos_ray.client.response import Response
from paxos_ray.client.steps import current_step, is_in_step
from paxos_ray.client.tracing import untraced
from paxos_ray.durable.calling.port import call_store
from paxos_ray.durable.data.values import MESSAGE_BYTES
from paxos_ray.handles.messages import TIMEOUT_S
from paxos_ray.machines.actors.calls import Change, Query, Store, change_of
from paxos_ray.machines.actors.runs.values import (
    LENT,
    PLACEHOLDER,
    REFERENCES_MAP,
    key_of_value,
    stored_keys,
)
from paxos_ray.machines.context import current_context
from paxos_ray.machines.errors import TooLarge
from paxos_ray.machines.operations import Operation
from paxos_ray.retry import Deadline
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import OutcomeUnknown, StorageError, TimedOut, UpgradeNeeded, ValueLost
from paxos_ray.wire.large_values import Content, JoinedValue, PackedValue, unpack_value

LARGE_BYTES: Final = (1 << 30) + (1 << 16)
"""The maximum size of a large pickle: 1 GiB plus an allowance for pickling overhead."""

_RETRY_DELAY_S: Final = 0.2


class RunName(NamedTuple):
    """Identifies a run by its `group`, its actor's encoded `key` and its `id`."""

    group: str
    key: str
    id: str

    def keeping(self, content: Content, change: Operation | None = None) -> Change[Any]:
        """Return an operation that retains a value for the run and also applies `change`."""
        _, method, arguments = change or ("", "", ())
        value = self.key, self.id, content.id, content.reference
        return change_of(self.group, Store.keep_value, *value, method, arguments)

    def sharing(self, pickled: bytes, digest: str = "") -> Change[None] | None:
        """Return an operation that makes the run retain each `Stored` inside a large pickle.

        The store cannot see into the pickle. If the pickle's `digest` is given, every run that
        receives the pickle by reference retains the values too. Returns None if there is nothing to
        do.
        """
        keys = stored_keys(pickled)
        arguments = self.key, self.id, keys, digest
        return change_of(self.group, Store.share_values, *arguments) if keys else None


def placeholder(content: Content, is_call: bool = False) -> bytes:
    """Return the payload that stands in for a large result or a call's large arguments.

    Readers that decode pickles without the code see it as `LargeValue(size=…)`. The reference
    follows the pickle.
    """
    as_arguments = b"\x85}\x86" if is_call else b""
    reference = json.dumps(content.reference).encode()
    return b"%b)R}Vsize\nI%d\nsb%b.\n%b" % (PLACEHOLDER, content.size, as_arguments, reference)


def content_of(payload: bytes) -> Content | None:
    """Return the value that a payload refers to, or None if it is not a placeholder."""
    if not payload.startswith(PLACEHOLDER):
        return None
    _, _, reference = payload.rpartition(b"\n")
    return readable(json.loads(reference))


def readable(reference: Any) -> Content:
    """Return a reference's content, or raise `UpgradeNeeded` if this release cannot read it."""
    content = Content.from_reference(reference)
    if content is None:
        raise UpgradeNeeded(
            "this value was stored by a newer release of paxos_ray: upgrade to read it"
        )
    return content


def expand(client: Client, payload: bytes, limit_s: float | None = None) -> bytes:
    """Return a payload's pickle, fetching it with `read` if the payload is a placeholder."""
    content = content_of(payload)
    return payload if content is None else read(client, content, limit_s)


def read(client: Client, content: Content, limit_s: float | None = None) -> bytes:
    """Fetch a large pickle, waiting through outages. Can raise `ValueLost` or `TimedOut`."""
    stores = client.link.value_stores
    deadline = CallDeadline("reading a large value", limit_s)
    patience = Deadline(PATIENCE_S)
    while (stored := fetch(stores, content, deadline)) is None:
        if patience.expired and is_lost(stores, content, deadline):
            raise ValueLost(
                f"no citizen has the run's value ({content.size:,} bytes): the run was deleted, "
                "or all copies are lost. Start the run again"
            )
        if (error := client.closed_by) is not None:
            raise error
        blocking.sleep(_RETRY_DELAY_S)
    return bytes(unpack_value(stored))


def keep(
    client: Client, run: RunName, pickled: bytes, subject: str, by_reference: bool = False
) -> Content:
    """Store a pickle for a run, waiting through outages. See `Loan` for the errors."""
    content = Loan(client, pickled, subject, run).content
    sharing = run.sharing(pickled, content.id if by_reference else "")
    if sharing is not None:
        with_patience(lambda: call_store(client, sharing, None))
    return content


def lend_arguments(client: Client, method: str, pickled: bytes) -> Loan:
    """Lend the large arguments of a call that is about to be made. See `Loan` for the errors."""
    subject = f"the arguments of {method}"
    is_step = current_step.get() is not None
    if is_step and in_event_loop():
        advice = "A coroutine step must pass them in a thread, with asyncio.to_thread"
        raise refusal(subject, pickled, advice)
    if not is_step and current_context.get() is not None:
        raise refusal(subject, pickled, "Only a program or a step can pass larger arguments")
    return Loan(client, pickled, subject)


def refusal(subject: str, pickled: bytes, advice: str) -> TooLarge:
    """Return the error for large arguments in a context that does not allow them."""
    limit = f"the limit here is {MESSAGE_BYTES:,}"
    return TooLarge(f"{subject} have {len(pickled):,} bytes, and {limit}. {advice}")


def check_size(subject: str, size: int) -> None:
    """Raise `TooLarge` if a pickle's size exceeds `LARGE_BYTES`."""
    if size > LARGE_BYTES:
        raise TooLarge(
            f"{subject} would take {size:,} bytes, and the limit is 1 GiB: write such data to "
            "files, and pass their paths"
        )


class Loan:
    """Sends a pickle to the voters, which keep it until `end` is called.

    If `run` is given, they keep the pickle for as long as the run retains it instead. `subject`
    describes the value in error messages. Can raise `TooLarge` or `StorageError`. An outage also
    raises an error, unless the loan is for a run or a step.

    A `JoinedValue` must be unique, and is lent under its digest. `before_key` is called once the
    voters have the value, and before the log mentions it.
    """

    def __init__(
        self,
        client: Client,
        value: bytes | JoinedValue,
        subject: str,
        run: RunName | None = None,
        before_key: Callable[[Content], object] = bool,
    ) -> None:
        if isinstance(value, JoinedValue):
            packed, size, name = value, value.content.size, value.content.id
        else:
            check_size(subject, len(value))
            packed, size, name = PackedValue(pickle.PickleBuffer(value)), len(value), uuid4().hex
        self._client = client
        self._before_key = before_key
        self._key = key_of_value(LENT, name)
        self._deletion = REFERENCES_MAP, "map.delete", (self._key,)
        self.content = packed.content
        is_patient = run is not None or is_in_step()
        try:
            with ending_on_error(self):
                while not with_patience(lambda: untraced(self._store, packed, run), is_patient):
                    blocking.sleep(_RETRY_DELAY_S)
        except StorageError as error:
            why = f"{error.why}, so {subject} ({size:,} bytes) could not be stored"
            advice = "free up disk space, or delete runs or other values and wait a minute"
            raise StorageError(error.path, f"{why}: {advice}") from None

    def end(self) -> None:
        """Delete the loan's key after this process's earlier writes. Thread-safe; never blocks."""
        shared_loop().call_soon_threadsafe(self._client.submit, self._deletion, Response(), False)

    def end_with(self, response: Response[Any]) -> None:
        """Call `end` when a call is answered.

        An outage also triggers a response's callbacks, so the callback checks again.
        """
        if response.done():
            self.end()
        else:
            response.when_done(lambda: self.end_with(response))

    def _store(self, packed: JoinedValue, run: RunName | None) -> bool:
        """Try to store the value. Returns whether its keys exist and the voters have it."""
        client = self._client
        stores = client.link.value_stores
        deadline = CallDeadline("storing a large value", None)
        if not send(stores, packed, deadline):
            if deadline.trouble:
                log.warning("a value is not stored yet%s. Sending it again", deadline.trouble)
            client.read((REFERENCES_MAP, "map.revision", ())).result()  # raises in an outage
            return False
        self._before_key(self.content)
        # An archive copies a value when it sees this write.
        arguments = self._key, self.content.reference, None, True
        client.write((REFERENCES_MAP, "map.put", arguments)).result()
        if run is not None:
            call_store(client, run.keeping(self.content), None)
            client.write(self._deletion).result()
        return is_stored(stores, self.content, deadline)  # it had no key for a while


@contextmanager
def ending_on_error(loan: Loan | None) -> Iterator[None]:
    """End the loan, if any, when the block raises an exception."""
    try:
        yield
    except BaseException:
        if loan is not None:
            loan.end()
        raise


def with_patience[T](work: Callable[[], T], is_patient: bool = True) -> T:
    """Run work that is safe to repeat, retrying through outages if `is_patient` is true."""
    while is_patient:
        with suppress(TimedOut, OutcomeUnknown):
            return work()
        blocking.sleep(_RETRY_DELAY_S)
    return work()


def read_patiently[T](client: Client, query: Query[T]) -> T:
    """Return the result of a query, blocking while the island is unavailable."""
    return with_patience(lambda: call_store(client, query, TIMEOUT_S))
