"""One copy of an object under test: a replica in a process of its own, called through a pipe."""

from __future__ import annotations

import pickle
import traceback
from collections.abc import Sequence
from multiprocessing.connection import Connection
from typing import NamedTuple

from paxos_ray.core.log import Entry
from paxos_ray.machines import RAISED, RESULT, Event, Replica, Reply, value_of
from paxos_ray.machines.classes.deployed_object import DeployedObject
from paxos_ray.machines.errors import MachineError, QueryWrites
from paxos_ray.testing.determinism.diff import Route, View, digest, view
from paxos_ray.testing.errors import NotCheckedFirst

NAME = "twice"
"""The object's name in its replica."""


class Told(NamedTuple):
    """What a copy returns for an entry: replies, events, the digests of its replica, and when
    something is due next.

    `wrong` is an error that a replica on Ray would detect later or not at all.
    """

    replies: list[Reply]
    events: Sequence[Event]
    digests: dict[str, str]
    due: int | None
    wrong: MachineError | None


class Copy:
    """The replica, and its last reply."""

    def __init__(self) -> None:
        self._replica = Replica()
        self._replied: Reply | None = None

    def restore(self, snapshot: bytes) -> dict[str, str]:
        """Load a snapshot. Returns the digests."""
        self._replica.restore(pickle.loads(snapshot))
        return self._replica.digests()

    def snapshot(self) -> bytes:
        """Make a snapshot."""
        return pickle.dumps(self._replica.snapshot(), protocol=5)

    def apply(self, entry: Entry) -> Told:
        """Apply the next entry of the log."""
        careful = self._careful()
        before = b"" if careful is None else digest(careful.state())
        applied = self._replica.apply(entry)
        replies = [] if applied is None else applied.replies
        self._replied = replies[-1] if replies else None
        wrong = self._kept()
        failed = self._replied is not None and self._replied.status is RAISED
        if not wrong and failed and careful is not None and digest(careful.state()) != before:
            wrong = NotCheckedFirst("the method has changed the object, and raised")
        events = () if applied is None else applied.events
        return Told(replies, events, self._replica.digests(), self._replica.due(), wrong)

    def ask(self, method: str, payload: bytes) -> Told:
        """Make a query, and check that it changes nothing. On Ray that is not checked for large
        objects."""
        hosted = self._replica.deployed(NAME)
        before = digest(hosted.state())
        self._replied = self._replica.ask(NAME, method, (payload,))
        wrong = None
        if digest(hosted.state()) != before:
            wrong = QueryWrites(f"{method} is marked as a query and changes the object")
        return Told([self._replied], (), self._replica.digests(), self._replica.due(), wrong)

    def look(self, at: str, route: Route) -> View:
        """Look into the `state`, or into the `reply` to the last call."""
        if at == "state":
            return view(self._replica.deployed(NAME).state(), route)
        reply = self._replied
        if reply is not None and reply.status is RESULT:
            return view(value_of(reply), route)
        if reply is not None and reply.status is RAISED:
            return View(f"raised {reply.value[1]}: {reply.value[2]}", [])
        return View("nothing" if reply is None else str(reply.value), [])

    def _careful(self) -> DeployedObject | None:
        """The object, if its class is marked with `checks_first`."""
        if NAME not in self._replica.objects():
            return None
        hosted = self._replica.deployed(NAME)
        return hosted if hosted.code.options.checks_first else None

    def _kept(self) -> MachineError | None:
        """The error if the state cannot be pickled, or if a constant has changed. On Ray that is
        not checked after each call for large objects."""
        try:
            if NAME in self._replica.objects():
                hosted = self._replica.deployed(NAME)
                hosted.pack_state()
                constants = hosted.code.constants
                return None if constants is None else constants.changed()
        except MachineError as error:
            return error
        return None


def serve(connection: Connection) -> None:
    """Handle calls until the pipe is closed."""
    copy = Copy()
    while True:
        try:
            verb, *arguments = connection.recv()
        except EOFError:
            return
        try:
            answer = True, getattr(copy, verb)(*arguments)
        except Exception:  # noqa: BLE001 - who asked is told
            answer = False, traceback.format_exc()
        connection.send(answer)
