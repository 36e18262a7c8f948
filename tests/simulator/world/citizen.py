"""A citizen of a simulated island: a Legislator, an application, a clock and open tickets."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from paxos_ray.core.government import Citizen, Cookie
from paxos_ray.core.legislator import Legislator
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.messages import Register
from paxos_ray.core.position import NO_BALLOT, Ballot, Position
from paxos_ray.recording.replay import entries_after
from tests.simulator.world.application import Application
from tests.simulator.world.clock import VirtualClock


class OpenTicket(NamedTuple):
    """A call whose outcome is pending.

    `kind` is write, read, embark or emigrate. `subject` is the proposed body, the position that a
    read must reflect, or the `SimulatedCitizen` to add or remove.
    """

    kind: str
    subject: Any
    number: int
    asked_ms: int

    def __str__(self) -> str:
        return f"{self.kind} {self.subject_text} ({self.number})"

    @property
    def subject_text(self) -> str:
        """The subject as text. A body that is not printable text is described by its length."""
        if not isinstance(self.subject, bytes):
            return str(self.subject)
        text = self.subject.decode(errors="replace")
        return text if text.isprintable() else f"an entry of {len(self.subject)} bytes"


@dataclass(slots=True, eq=False, repr=False)
class SimulatedCitizen:
    """A citizen.

    `top`, `promised`, `register`, `minimum` and `stateful` are the Legislator's as of the last
    check. They remain when the citizen dies.
    """

    id: str
    legislator: Legislator
    clock: VirtualClock
    offset: int  # clock offset, in ms
    ordinal: int  # the number of earlier starts, across all citizens
    application: Application = field(default_factory=Application)
    cookie: Cookie | None = None
    descriptor: Citizen | None = None  # as governments list it
    alive: bool = True
    paused: bool = False  # its process is suspended
    will_restart: bool = False  # its process died and will restart from its disk
    leaving: bool = False  # its removal was requested
    tickets: dict[int, OpenTicket] = field(default_factory=dict)
    loading: str | None = None  # the donor of the snapshot that it is loading
    wakeup: int | None = None  # when its next tick is due, in the island's time
    alarm: int | None = None  # when the earliest scheduled check for that tick runs
    top: Position = NOTHING
    promised: Ballot = NO_BALLOT
    register: Register | None = None
    minimum: Position = NOTHING
    stateful: bool = False

    def __str__(self) -> str:
        return self.id

    @property
    def now(self) -> int:
        """The citizen's own clock, in milliseconds."""
        return self.clock.now + self.offset

    @property
    def leads(self) -> bool:
        """Whether the citizen considers itself leader."""
        legislator = self.legislator
        return legislator.leader == self.id and not legislator.collapsed

    @property
    def listed(self) -> bool:
        """Whether this process is a citizen according to the government that it knows."""
        government = self.legislator.government
        return government is not None and government.lists(self.id, self.cookie)

    def unapplied(self) -> Iterable[Entry]:
        """Return the committed but unapplied entries, or the whole log if some are missing."""
        return entries_after(self.legislator, self.application.state.applied)

    def restore(self, snapshot: Any) -> bool:
        """Load a snapshot.

        Returns False and changes nothing if the log does not continue from the snapshot.
        """
        trial = type(self.application)()
        trial.restore(snapshot)
        if trial.apply(entries_after(self.legislator, snapshot.applied)) is not None:
            return False
        self.application = trial
        return True
