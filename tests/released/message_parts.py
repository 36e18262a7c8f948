"""The values that the stored messages of `messages-N.json` are made of."""

from __future__ import annotations

from paxos_ray.core import Entry, Position, messages
from paxos_ray.core.government import Citizen, Government
from paxos_ray.core.position import Ballot

GOVERNMENT = Government(
    position=Position(7, 0),
    majority=("a", "b"),
    minority=("c",),
    acclimated=("a", "b"),
    arrived={"a": Position(1, 0), "b": Position(2, 0), "c": Position(7, 0)},
    citizens={id: Citizen(id=id, properties={"node": "n"}, cookie=2 * id) for id in "abc"},
)
TOP, MINIMUM = Position(7, 1), Position(6, 2)
ENTRY = Entry(TOP, Position(7, 0), 1000, b"body")
REPORT = messages.Report(7, MINIMUM, ("b",), ("b", "c"), (("d", 250),), ())
BALLOT = Ballot(7, "a")
HEAD = ("republic", "a", "aa", "b", "bb", BALLOT, Position(7, 0), MINIMUM, (), None, None, True)
