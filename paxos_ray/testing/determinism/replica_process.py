"""One copy of an object under test: a replica in its own process, behind a pipe."""

import pickle
import traceback
from collections.abc import Sequence
from multiprocessing.connection import Connection
from typing import NamedTuple

from paxos_ray.core.log import Entry
from paxos_ray.machines.classes.deployed_object import DeployedObject
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.context import Event
from paxos_ray.machines.errors import MachineError, QueryWrites
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import RAISED, RESULT, Reply
from paxos_ray.testing.determinism.diff import Route, ValueView, digest, view
from paxos_ray.testing.errors import NotCheckedFirst

NAME = "twice"
"""The object's name in its replica."""


class CopyOutput(NamedTuple):
    """A copy's replies, events, digests and next timer deadline after one entry.

    `error` is an error that a replica on Ray would detect later or not at all.
    """

    replies: list[Reply]
    events: Sequence[Event]
    digests: dict[str, str]
    due: int | None
    error: MachineError | None


class Copy:
    """A replica and its last reply."""

    def __init__(self) -> None:
        self._replica = Replica()
        self._last_reply: Reply | None = None

    def restore(self, snapshot: bytes) -> dict[str, str]:
        """Load a snapshot. Returns the digests."""
        self._replica.restore(pickle.loads(snapshot))
        return self._replica.digests()

    def snapshot(self) -> bytes:
        """Return a pickled snapshot."""
        return pickle.dumps(self._replica.snapshot(), protocol=5)

    def apply(self, entry: Entry) -> CopyOutput:
        """Apply the next entry of the log."""
        checked = self._checks_first_object()
        before = b"" if checked is None else digest(checked.state())
        applied = self._replica.apply(entry)
        replies = [] if applied is None else applied.replies
        self._last_reply = replies[-1] if replies else None
        error = self._state_error()
        failed = self._last_reply is not None and self._last_reply.status is RAISED
        if not error and failed and checked is not None and digest(checked.state()) != before:
            error = NotCheckedFirst("the method changed the object before it raised")
        events = () if applied is None else applied.events
        return CopyOutput(replies, events, self._replica.digests(), self._replica.due(), error)

    def ask(self, method: str, payload: bytes) -> CopyOutput:
        """Run a query and check that it changes nothing.

        On Ray, this check is skipped for large objects.
        """
        deployed = self._replica.deployed(NAME)
        before = digest(deployed.state())
        self._last_reply = self._replica.ask(NAME, method, (payload,))
        error = None
        if digest(deployed.state()) != before:
            error = QueryWrites(f"{method} is marked as a query and changes the object")
        return CopyOutput(
            [self._last_reply], (), self._replica.digests(), self._replica.due(), error
        )

    def view(self, at: str, route: Route) -> ValueView:
        """Return a view of the part at `route`.

        `at` is `state`, or `reply` for the last call's reply.
        """
        if at == "state":
            return view(self._replica.deployed(NAME).state(), route)
        reply = self._last_reply
        if reply is not None and reply.status is RESULT:
            return view(value_of(reply), route)
        if reply is not None and reply.status is RAISED:
            return ValueView(f"raised {reply.value[1]}: {reply.value[2]}", [])
        return ValueView("nothing" if reply is None else str(reply.value), [])

    def _checks_first_object(self) -> DeployedObject | None:
        """Return the object if its class is marked with `checks_first`."""
        if NAME not in self._replica.objects():
            return None
        deployed = self._replica.deployed(NAME)
        return deployed if deployed.code.options.checks_first else None

    def _state_error(self) -> MachineError | None:
        """Return an error if the state cannot be pickled or a constant has changed.

        On Ray, large objects are not checked after every call.
        """
        try:
            if NAME in self._replica.objects():
                deployed = self._replica.deployed(NAME)
                deployed.pack_state()
                constants = deployed.code.constants
                return None if constants is None else constants.changed()
        except MachineError as error:
            return error
        return None


def serve(connection: Connection) -> None:
    """Handle calls until the pipe is closed."""
    copy = Copy()
    while True:
        try:
            method, *arguments = connection.recv()
        except EOFError:
            return
        try:
            answer = True, getattr(copy, method)(*arguments)
        except Exception:  # noqa: BLE001 - the test process reports it
            answer = False, traceback.format_exc()
        connection.send(answer)
