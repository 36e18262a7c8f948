"""A small standard object, written as CONTRIBUTING.md describes. The package does not know it."""

from paxos_ray.handles.standard import ChangeMethod, QueryMethod, StandardObject
from paxos_ray.machines.errors import NotHeld
from paxos_ray.machines.standard import roles
from paxos_ray.machines.standard.base import BySession, Standard, check_quota, session_of
from paxos_ray.machines.standard.method_spec import change, query
from paxos_ray.machines.values.argument_kinds import NATURAL, POSITIVE, TEXT, maybe


class WhiteboardMachine(Standard):
    """Notes that anyone can write, and a pen that one session at a time can hold."""

    __slots__ = ("_holder", "_notes", "_owned", "_turn")

    kind = "whiteboard"
    grant_noun = "turn"

    def __init__(self):
        self._notes = []
        self._holder = None
        self._turn = 0
        self._owned = BySession()

    @change(roles.WRITE, token=TEXT)  # here, a token is just a word
    def write(self, context, token):
        """Add a note and return the number of notes."""
        check_quota(context)
        self._notes.append(token)
        return len(self._notes)

    @change(roles.DELETE)
    def wipe(self, context):
        """Remove all notes."""
        self._notes.clear()

    @change(roles.REQUEST, lease_ms=maybe(POSITIVE))
    def borrow(self, context, lease_ms=None):
        """Take the pen if it is free, and return `(is_granted, turn)`. Leases never expire."""
        if self._holder is not None:
            return False, None
        self._turn += 1
        self._hold(tuple(context.session))
        return True, self._turn

    @change(roles.RELEASE, turn=NATURAL)
    def put_back(self, context, turn):
        """Return the pen."""
        if (self._holder, self._turn) != (context.session, turn):
            raise NotHeld(f"this session does not hold turn {turn}")
        self.session_ended(self._holder, context)

    @query()
    def notes(self):
        """Return the notes."""
        return list(self._notes)

    @query()
    def is_borrowed(self):
        """Return whether a session holds the pen."""
        return self._holder is not None

    def session_ended(self, session, context):
        if session == self._holder:
            self._owned.remove(self._holder, self._turn)
            self._holder = None

    def snapshot(self):
        return list(self._notes), self._holder, self._turn

    def load(self, snapshot):
        notes, holder, self._turn = snapshot
        self._notes = list(notes)
        if holder is not None:
            self._hold(session_of(holder))

    def _hold(self, session):
        self._holder = session
        self._owned.add(session, self._turn)


class Whiteboard(StandardObject):
    """The handle."""

    __slots__ = ()

    machine = WhiteboardMachine

    write = ChangeMethod(WhiteboardMachine.write)
    wipe = ChangeMethod(WhiteboardMachine.wipe)
    borrow = ChangeMethod(WhiteboardMachine.borrow)
    put_back = ChangeMethod(WhiteboardMachine.put_back)

    notes = QueryMethod(WhiteboardMachine.notes)
    is_borrowed = QueryMethod(WhiteboardMachine.is_borrowed)
