"""Invalid input is rejected and changes nothing."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from paxos_ray.core import Ballot, Citizen, Entry, Government, Legislator, Position, Pulse
from paxos_ray.core.errors import (
    AlreadyFounded,
    InvalidArgument,
    InvalidCitizen,
    InvalidGovernment,
    NotFounded,
    PaxosError,
)
from paxos_ray.core.message_checks import is_reply
from paxos_ray.core.messages import (
    Accept,
    Behind,
    Denied,
    Exiled,
    Lacks,
    Prepare,
    Promised,
    Received,
    Refused,
    Register,
    Report,
    Synchronize,
    Write,
)
from tests.core.harness import PING, REPUBLIC, Island, citizen, government


def make_island() -> Island:
    island = Island("abc", "de", "f")
    island.enqueue("a", "x")
    island.exhaust()
    return island


def observed(legislator: Legislator) -> tuple[Any, ...]:
    """Return everything that can be observed of a Legislator, and its current time."""
    now = legislator._state.now
    return (legislator.inspect(), list(legislator.log), legislator.wakeup, legislator.donor, now)


ENTRY = Entry(Position(6, 2), Position(6, 1), 900, "y")
NEXT = Entry(Position(6, 3), Position(6, 2), 900, "z")
PENDING = Entry(Position(7, 0), Position(6, 1), 900, government("abc", "de", "f", number=7))


REPORT = Report(6, Position(6, 1), (), ("d",), ())
STANDING = Ballot(7, "a")  # the first candidate's, after the collapse of government 6


def _promised(ballot: Any, *entries: Entry) -> Promised:
    """Return a promise of a citizen at position 6/1 that has accepted these entries."""
    return Promised(STANDING, Position(6, 1), Register(ballot, entries), REPORT)


def _head(island: Island, to: str = "b") -> dict[str, Any]:
    return island.head("a", to)


# -- local calls: typed errors, and refusals that name the leader -------------------------------

WRONG_NOW: list[Any] = [1.5, "1", None, True, -0.0]


@pytest.mark.parametrize("now", WRONG_NOW)
@pytest.mark.parametrize(
    "call",
    [
        lambda legislator, now: legislator.bootstrap(now, REPUBLIC, {}),
        lambda legislator, now: legislator.join(now, REPUBLIC, "x"),
    ],
)
def test_the_time_of_a_founding_must_be_an_integer(
    call: Callable[[Legislator, Any], Any], now: Any
) -> None:
    fresh = Legislator("z")
    before = observed(fresh)
    with pytest.raises(InvalidArgument, match="now must be a whole number"):
        call(fresh, now)
    assert observed(fresh) == before


@pytest.mark.parametrize(
    ("error", "call"),
    [
        (InvalidCitizen, lambda legislator: legislator.bootstrap(9_000, REPUBLIC, None)),
        (InvalidCitizen, lambda legislator: legislator.bootstrap(9_000, REPUBLIC, {1: "a"})),
        (InvalidArgument, lambda legislator: legislator.bootstrap(9_000, 1.5, {})),
        (
            InvalidCitizen,
            lambda legislator: legislator.refound(9_000, "new", None, Position(7, 5), 0, 8),
        ),
        (InvalidArgument, lambda legislator: legislator.refound(9_000, "new", {}, (7, 5), 0, 8)),
        (
            InvalidArgument,
            lambda legislator: legislator.refound(9_000, "new", {}, Position(7, -1), 0, 8),
        ),
        (
            InvalidArgument,
            lambda legislator: legislator.refound(9_000, "new", {}, Position(7, 5), -1, 8),
        ),
        (
            InvalidArgument,
            lambda legislator: legislator.refound(9_000, "new", {}, Position(7, 5), 0, 7),
        ),
        (InvalidArgument, lambda legislator: legislator.join(9_000, REPUBLIC, None)),
        (InvalidArgument, lambda legislator: legislator.join(9_000, None, "x")),
    ],
)
def test_a_rejected_founding_changes_nothing(
    error: type[PaxosError], call: Callable[[Any], Any]
) -> None:
    fresh = Legislator("z")
    before = observed(fresh)
    with pytest.raises(error):
        call(fresh)
    assert observed(fresh) == before


@pytest.mark.parametrize("now", WRONG_NOW)
@pytest.mark.parametrize(
    "call",
    [
        lambda legislator, now: legislator.embark(now, REPUBLIC, citizen("z")),
        lambda legislator, now: legislator.acclimate(now),
        lambda legislator, now: legislator.emigrate(now, "b"),
        lambda legislator, now: legislator.enqueue(now, REPUBLIC, "y"),
        lambda legislator, now: legislator.confirm(now),
        lambda legislator, now: legislator.sent(now, Pulse("a/1", "a", ()), {}),
        lambda legislator, now: legislator.receive(now, None),
        lambda legislator, now: legislator.unreachable(now, "b"),
        lambda legislator, now: legislator.hand_over(now, "b"),
        lambda legislator, now: legislator.tick(now),
        lambda legislator, now: legislator.release_log(now),
    ],
)
def test_the_time_must_be_an_integer(call: Callable[[Legislator, Any], Any], now: Any) -> None:
    leader = make_island()["a"]
    before = observed(leader)
    with pytest.raises(InvalidArgument, match="now must be a whole number"):
        call(leader, now)
    assert observed(leader) == before
    assert leader.outcomes() == ()


@pytest.mark.parametrize(
    ("error", "call"),
    [
        (AlreadyFounded, lambda legislator: legislator.bootstrap(9_000, REPUBLIC, {})),
        (AlreadyFounded, lambda legislator: legislator.join(9_000, REPUBLIC, "again")),
        (InvalidArgument, lambda legislator: legislator.bootstrap(9_000, 1.5, {})),
        (InvalidArgument, lambda legislator: legislator.join(9_000, REPUBLIC, None)),
        (InvalidArgument, lambda legislator: legislator.join(9_000, True, "again")),
        (InvalidCitizen, lambda legislator: legislator.embark(9_000, REPUBLIC, {"id": "z"})),
        (InvalidCitizen, lambda legislator: legislator.embark(9_000, REPUBLIC, "z")),
        (InvalidArgument, lambda legislator: legislator.emigrate(9_000, ["b"])),
        (InvalidArgument, lambda legislator: legislator.unreachable(9_000, ["b"])),
        (InvalidArgument, lambda legislator: legislator.hand_over(9_000, None)),
        (InvalidArgument, lambda legislator: legislator.enqueue(9_000, REPUBLIC, government("z"))),
        (InvalidArgument, lambda legislator: legislator.sent(9_000, "a pulse", {})),
        (InvalidArgument, lambda legislator: legislator.sent(9_000, Pulse("a/1", "a", ()), [])),
        (InvalidArgument, lambda legislator: legislator.sent(9_000, ("a/1", "a", ()), {})),
    ],
)
def test_misuse_raises_and_changes_nothing(
    error: type[PaxosError], call: Callable[[Any], Any]
) -> None:
    leader = make_island()["a"]
    before = observed(leader)
    with pytest.raises(error):
        call(leader)
    assert observed(leader) == before
    assert leader.outcomes() == ()


@pytest.mark.parametrize(
    ("why", "call"),
    [
        (
            "does not belong to republic",
            lambda legislator, now: legislator.enqueue(now, "carthage", "y"),
        ),
        (
            "does not belong to republic",
            lambda legislator, now: legislator.embark(now, "carthage", citizen("z")),
        ),
        (
            "b is still a citizen",
            lambda legislator, now: legislator.embark(now, REPUBLIC, citizen("b", "new")),
        ),
    ],
)
def test_a_leader_rejects_invalid_input_and_changes_nothing(
    why: str, call: Callable[[Legislator, int], Any]
) -> None:
    island = make_island()
    before = observed(island["a"])
    receipt = call(island["a"], island.now)
    assert not receipt.accepted
    assert receipt.ticket is None
    assert receipt.leader == "a"
    assert why in receipt.why
    assert observed(island["a"]) == before
    assert island["a"].outbox() is None


@pytest.mark.parametrize(
    "call",
    [
        lambda legislator, now: legislator.enqueue(now, REPUBLIC, "y"),
        lambda legislator, now: legislator.embark(now, REPUBLIC, citizen("z")),
        lambda legislator, now: legislator.emigrate(now, "c"),
        lambda legislator, now: legislator.confirm(now),
    ],
)
@pytest.mark.parametrize("id", ["b", "d", "f"])
def test_a_follower_rejects_proposals_and_names_the_leader(
    id: str, call: Callable[[Legislator, int], Any]
) -> None:
    island = make_island()
    before = observed(island[id])
    receipt = call(island[id], island.now)
    assert (receipt.accepted, receipt.ticket, receipt.leader) == (False, None, "a")
    assert receipt.why == f"{id} does not lead"
    assert observed(island[id]) == before


def test_a_candidate_rejects_proposals_and_says_why() -> None:
    island = make_island()
    island["a"].unreachable(island.now, "b")
    receipt = island["a"].enqueue(island.now, REPUBLIC, "y")
    assert not receipt.accepted
    assert receipt.why == "there is no leader at present"
    assert receipt.leader != "a"


def test_the_last_citizen_does_not_emigrate() -> None:
    island = Island("a")
    island.tick("a")
    before = observed(island["a"])
    receipt = island["a"].emigrate(island.now, "a")
    assert not receipt.accepted
    assert receipt.why == "a cannot be removed: no other citizen would be left"
    assert observed(island["a"]) == before
    island = Island("ab")
    assert island["a"].emigrate(island.now, "b").accepted
    assert not island["a"].emigrate(island.now, "a").accepted


def test_the_receipt_says_so_if_a_removal_must_wait() -> None:
    island = Island("ab", "c")
    receipt = island["a"].emigrate(island.now, "c")
    assert receipt.accepted
    assert receipt.why is not None
    assert "stays until" in receipt.why


def test_both_receipts_tell_a_voter_that_lost_its_disk_to_use_a_new_id() -> None:
    island = Island("ab", "c")
    leader = island["a"]
    assert "new ID" in str(leader.embark(island.now, REPUBLIC, citizen("c", "new")).why)
    assert "new ID" in str(leader.emigrate(island.now, "c").why)


def test_a_call_before_the_founding() -> None:
    fresh = Legislator("z")
    before = observed(fresh)
    for call in (fresh.acclimate, fresh.retire):
        with pytest.raises(NotFounded):
            call(1)
    for receipt in (
        fresh.enqueue(0, REPUBLIC, "y"),
        fresh.embark(0, REPUBLIC, citizen("y")),
        fresh.emigrate(0, "y"),
        fresh.confirm(0),
    ):
        assert not receipt.accepted
        assert receipt.leader is None
    fresh.tick(0)
    fresh.unreachable(0, "y")
    fresh.hand_over(0, "y")
    assert fresh.outbox() is None
    assert observed(fresh) == before


@pytest.mark.parametrize(
    "arguments",
    [
        {"id": ""},
        {"id": 7},
        {"ping": 0},
        {"timeout": -1},
        {"timeout": 1.5},
        {"seed": "x"},
        {"seed": None},
        {"parliament_size": 0},
        {"parliament_floor": 7, "parliament_size": 5},
        {"batch_entries": 0},
        {"batch_bytes": True},
        {"catch_up_entries": 0},
        {"catch_up_bytes": 0},
        {"queue_bytes": 0},
        {"log_bytes": 1.5},
        {"acclimation": 0},
        {"id": "\ud800"},
        {"seed": 10**5_000},
        {"ping": 100, "timeout": 100},
    ],
)
def test_a_legislator_checks_its_limits(arguments: dict[str, Any]) -> None:
    with pytest.raises(InvalidArgument):
        Legislator(**{"id": "a", **arguments})


def test_pulses_of_different_incarnations_have_different_ids() -> None:
    senders: dict[str, tuple[str, str | int]] = {}
    for id, cookie in [
        *(("a", cookie) for cookie in (1, "1", -1, "-1", 10**5_000, hex(10**5_000), "'1'", "")),
        *(("a/b", "c"), ("a", "b/c"), ("a", "b"), ("a/'b'", "c"), ("'a", "b"), ("1", "c")),
    ]:
        legislator = Legislator(id)
        legislator.bootstrap(0, cookie, {})
        legislator.embark(0, cookie, citizen("z"))
        pulse = legislator.outbox()
        assert pulse is not None
        assert pulse.id not in senders, (senders[pulse.id], (id, cookie))
        senders[pulse.id] = (id, cookie)
    assert senders["a/b/1"] == ("a", "b")  # usual ids and cookies appear unchanged
    assert senders["1/c/1"] == ("1", "c")


def test_a_hint_about_an_unknown_citizen_is_ignored() -> None:
    """Otherwise a new citizen with that id would be considered dead."""
    island = make_island()
    before = observed(island["a"])
    island["a"].unreachable(island.now, "z")
    assert island["a"]._state.dead == []
    assert observed(island["a"]) == before
    island["a"].unreachable(island.now, "f")
    assert island["a"]._state.dead == ["f"]


def test_a_body_stays_as_it_was_proposed() -> None:
    alone = Legislator("a")
    alone.bootstrap(0, REPUBLIC, {})
    body = bytearray(b"x")
    alone.enqueue(0, REPUBLIC, body)
    body.extend(b"y" * 1_000)
    assert list(alone.log)[-1].body == b"x"
    assert type(list(alone.log)[-1].body) is bytes


def test_properties_are_a_mapping() -> None:
    fresh = Legislator("a")
    with pytest.raises(InvalidCitizen):
        fresh.bootstrap(1, REPUBLIC, ["a"])  # type: ignore[arg-type]
    with pytest.raises(InvalidCitizen):
        fresh.bootstrap(1, REPUBLIC, {1: "a"})  # type: ignore[dict-item]
    assert fresh.inspect().republic is None
    fresh.bootstrap(1, REPUBLIC, {"zone": "x"})
    assert fresh.citizens == {"a": {"zone": "x"}}


def test_the_citizens_mapping_is_read_only() -> None:
    island = make_island()
    with pytest.raises(TypeError):
        island["a"].citizens["a"]["name"] = "other"  # type: ignore[index]
    with pytest.raises(TypeError):
        island["a"].citizens["z"] = {}  # type: ignore[index]


def test_time_never_goes_back() -> None:
    island = make_island()
    island["a"].tick(island.now + 500)
    wakeup = island["a"].wakeup
    island["a"].tick(0)
    assert island["a"].wakeup == wakeup


# -- pulses: only the first results count, and only those of pulses that were sent ---------------


def test_results_of_an_unknown_pulse_are_ignored() -> None:
    island = make_island()
    island.enqueue("a", "y")
    pulse = island.take("a")
    before = observed(island["a"])
    island["a"].sent(island.now, Pulse("a/none/7", "a", pulse.envelopes), island.deliver(pulse))
    assert observed(island["a"]) == before
    assert island["a"].outcomes() == ()


def test_a_reply_of_a_wrong_type_counts_as_lost() -> None:
    for malformed in ("yes", 7, {}, Denied("no"), object()):
        island = make_island()
        key = island.enqueue("a", "y")
        pulse = island.take("a")
        replies: dict[str, Any] = {**island.deliver(pulse), "b": malformed}
        island["a"].sent(island.now, pulse, replies)
        island.collect("a")
        assert island["a"].collapsed
        assert island.outcomes[key] is None


TOP = Position(6, 1)
MALFORMED_REPLIES: dict[str, Any] = {
    "received nowhere": Received(None, REPORT),  # type: ignore[arg-type]
    "received at a text": Received("6/1", REPORT),  # type: ignore[arg-type]
    "received at a pair": Received((6, 1), REPORT),  # type: ignore[arg-type]
    "received at a float": Received(Position(6, 1.0), REPORT),  # type: ignore[arg-type]
    "received without a report": Received(TOP, None),  # type: ignore[arg-type]
    "received with a number for a report": Received(TOP, 7),  # type: ignore[arg-type]
    "refused for nobody": Refused(None, TOP, REPORT),  # type: ignore[arg-type]
    "refused for half a ballot": Refused(Ballot(7.5, "z"), TOP, REPORT),  # type: ignore[arg-type]
    "refused for a number": Refused(Ballot(7, 7), TOP, REPORT),  # type: ignore[arg-type]
    "refused nowhere": Refused(Ballot(7, "z"), None, REPORT),  # type: ignore[arg-type]
    "exiled by nobody": Exiled(None),  # type: ignore[arg-type]
    "exiled by a text": Exiled("x"),  # type: ignore[arg-type]
    "lacks what is after a text": Lacks("x", REPORT),  # type: ignore[arg-type]
    "lacks what nobody has": Lacks(Position(10**9, 0), REPORT),
    "lacks with a bad report": Lacks(Position(6, 0), 7),  # type: ignore[arg-type]
    "behind without entries": Behind(Position(6, 5), (), None, TOP),
    "behind with none": Behind(Position(6, 5), None, None, TOP),  # type: ignore[arg-type]
    "behind with what is no entry": Behind(Position(6, 5), ("x",), None, TOP),  # type: ignore[arg-type]
    "behind beyond a gap": Behind(Position(6, 5), (NEXT,), None, TOP),
    "behind with a place left out": Behind(
        Position(6, 5), (ENTRY._replace(position=Position(6, 3)),), None, TOP
    ),
    "behind with more than it has": Behind(ENTRY.position, (ENTRY, NEXT), None, TOP),
    "behind with a stamp that goes back": Behind(
        Position(6, 5), (ENTRY._replace(stamp=1),), None, TOP
    ),
    "behind with a start that is none": Behind(Position(6, 5), (ENTRY,), "x", TOP),  # type: ignore[arg-type]
    "behind with a minimum beyond it": Behind(Position(6, 5), (ENTRY,), None, Position(10**30, 0)),
    "behind without a minimum": Behind(Position(6, 5), (ENTRY,), None, None),  # type: ignore[arg-type]
    "behind and yet not ahead": Behind(TOP, (ENTRY,), None, TOP),
    "promised with a text": Promised(STANDING, TOP, "register", REPORT),  # type: ignore[arg-type]
    "promised for nobody": Promised(None, TOP, None, REPORT),  # type: ignore[arg-type]
    "promised with a register of nothing": _promised(Ballot(6, "a")),
    "promised with nobody's register": _promised(None, ENTRY),
    "promised with a register beyond a gap": _promised(Ballot(6, "a"), NEXT),
    "promised with a jump": _promised(Ballot(6, "a"), ENTRY._replace(position=Position(6, 3))),
    "promised with no government": _promised(Ballot(6, "a"), PENDING._replace(body="x")),
}
for _name, _field in {
    "of a text": {"government": "6"},
    "without a minimum": {"minimum": None},
    "of a minimum that is none": {"minimum": Position(6, -1)},
    "of the acclimated in a list": {"acclimated": ["b"]},
    "of none acclimated": {"acclimated": None},
    "of numbers reached": {"reached": (7,)},
    "of lists reached": {"reached": (["d"],)},
    "of silent ids": {"silent": ("d",)},
    "of silence in text": {"silent": (("d", "long"),)},
}.items():
    MALFORMED_REPLIES[f"a report {_name}"] = Received(TOP, REPORT._replace(**_field))


@pytest.mark.parametrize("stands", [False, True])
@pytest.mark.parametrize("name", MALFORMED_REPLIES)
def test_a_malformed_reply_counts_as_lost(name: str, stands: bool) -> None:
    """For a leader and for a candidate. Afterwards the island makes progress."""
    after = []
    for reply in (None, MALFORMED_REPLIES[name]):
        island = make_island()
        if stands:
            island["a"].unreachable(island.now, "b")
        else:
            island.enqueue("a", "y")
        pulse = island.take("a")
        assert (pulse.envelopes[0].request.ballot == STANDING) is stands
        replies: dict[str, Any] = island.deliver(pulse)
        replies[pulse.envelopes[0].to] = reply
        island.answer(pulse, replies)
        after.append(observed(island["a"]))
        island.write_through()
    assert after[0] == after[1]


def test_valid_replies_are_accepted() -> None:
    """This shows that each malformed reply is rejected for one reason only."""
    register = Register(Ballot(6, "a"), (ENTRY, PENDING._replace(previous=ENTRY.position)))
    for reply in (
        Received(TOP, REPORT),
        Refused(Ballot(7, "z"), TOP, REPORT),
        Exiled(7),
        Lacks(Position(6, 0), REPORT),
        Lacks(TOP, None),
        Behind(Position(6, 5), (ENTRY, NEXT), None, TOP),
        Promised(STANDING, TOP, register, REPORT),
        Received(TOP, Report(5, TOP, ("z",), ("y",), (("x", 5),))),
    ):
        island = make_island()
        assert is_reply(reply, Prepare(**_head(island)), island["a"].log.last)


def test_a_reply_of_a_citizen_that_was_not_asked_is_ignored() -> None:
    island = make_island()
    key = island.enqueue("a", "y")
    pulse = island.take("a")
    replies = island.deliver(pulse)
    island["a"].sent(island.now, pulse, {"b": replies["b"], "z": replies["c"]})
    island.collect("a")
    assert island.outcomes[key] is None


# -- malformed requests are denied and change nothing --------------------------------------------


def _bringing(island: Island, *entries: Any, **fields: Any) -> Synchronize:
    """Return a request with these entries, from a sender whose log ends at 9/9."""
    return Synchronize(**{**_head(island), "top": Position(9, 9), "entries": entries, **fields})


MALFORMED: dict[str, Callable[[Island], Any]] = {
    "no request": lambda _: "a request",
    "none": lambda _: None,
    "a reply": lambda _: Denied("no"),
    "another republic": lambda island: Synchronize(**{**_head(island), "republic": "carthage"}),
    "for another citizen": lambda island: Synchronize(**_head(island, "c")),
    "for an earlier incarnation": lambda island: Synchronize(**{**_head(island), "cookie": "old"}),
    "sent by itself": lambda island: Synchronize(**{**_head(island), "sender": "b"}),
    "no ballot": lambda island: Synchronize(**{**_head(island), "ballot": (6, "a")}),
    "a top of another type": lambda island: Synchronize(**{**_head(island), "top": (6, 1)}),
    "no minimum": lambda island: Synchronize(**{**_head(island), "minimum": None}),
    "entries in a list": lambda island: Synchronize(
        **{**_head(island), "top": Position(9, 9), "entries": [ENTRY]}
    ),
    "entries that are none": lambda island: Synchronize(
        **{**_head(island), "top": Position(9, 9), "entries": ("y",)}
    ),
    "entries with a gap": lambda island: Synchronize(
        **{
            **_head(island),
            "top": Position(9, 9),
            "entries": (ENTRY, ENTRY._replace(position=Position(6, 4))),
        }
    ),
    "an entry before its previous": lambda island: Synchronize(
        **{
            **_head(island),
            "top": Position(9, 9),
            "entries": (ENTRY._replace(previous=Position(6, 3)),),
        }
    ),
    "an entry whose position is none": lambda island: Synchronize(
        **{**_head(island), "top": Position(9, 9), "entries": (ENTRY._replace(position="6/2"),)}  # type: ignore[arg-type]
    ),
    "a stamp that is none": lambda island: Synchronize(
        **{**_head(island), "top": Position(9, 9), "entries": (ENTRY._replace(stamp="now"),)}  # type: ignore[arg-type]
    ),
    "a government that is none": lambda island: Synchronize(
        **{**_head(island), "top": Position(9, 9), "entries": (PENDING._replace(body="y"),)}
    ),
    "a government where none is": lambda island: Synchronize(
        **{**_head(island), "top": Position(9, 9), "entries": (ENTRY._replace(body=PENDING.body),)}
    ),
    "a start that is none": lambda island: Synchronize(
        **{**_head(island), "top": Position(9, 9), "entries": (ENTRY,), "start": "x"}
    ),
    "a start without entries": lambda island: Synchronize(
        **{**_head(island), "start": island["a"].government}
    ),
    "a written that is none": lambda island: Synchronize(**{**_head(island), "written": "x"}),
    "another leader's ballot": lambda island: Synchronize(
        **{**_head(island), "ballot": Ballot(7, "z")}
    ),
    "a write at another ballot": lambda island: Write(
        **{**_head(island), "ballot": Ballot(7, "z"), "proposals": (ENTRY,)}
    ),
    "a write of nothing": lambda island: Write(**_head(island), proposals=()),
    "a write beyond a gap": lambda island: Write(
        **_head(island),
        proposals=(ENTRY._replace(position=Position(6, 3), previous=Position(6, 2)),),
    ),
    "a write of what is no entry": lambda island: Write(
        **_head(island),
        proposals=("y",),  # type: ignore[arg-type]
    ),
    "an accept that was not promised": lambda island: Accept(
        **{**_head(island), "ballot": Ballot(9, "c")}, chain=(PENDING,)
    ),
    "a chain of nothing": lambda island: Accept(**_head(island), chain=()),
    "a prepare without a ballot": lambda island: Prepare(**{**_head(island), "ballot": None}),
    "a sender that is no text": lambda island: Synchronize(**{**_head(island), "sender": ["a"]}),
    "a sender without a cookie": lambda island: Synchronize(
        **{**_head(island), "sender_cookie": None}
    ),
    "a sender's cookie that is none": lambda island: Synchronize(
        **{**_head(island), "sender_cookie": 1.5}
    ),
    "a stateful that is none": lambda island: Synchronize(**{**_head(island), "stateful": 1}),
    "a start that is another's": lambda island: _bringing(
        island, PENDING, start=government("abc", "d", "ef", number=7)
    ),
    "a minimum beyond what its sender has": lambda island: Synchronize(
        **{**_head(island), "minimum": Position(10**30, 0)}
    ),
    "entries beyond what their sender has": lambda island: Synchronize(
        **{**_head(island), "entries": (ENTRY,)}
    ),
    "a write after another top": lambda island: Write(
        **{**_head(island), "top": Position(6, 0)}, proposals=(ENTRY,)
    ),
}
for _number in (None, "9", 9.5, 9.0, True, -1):
    MALFORMED[f"a ballot of {_number!r}"] = lambda island, number=_number: Prepare(
        **{**_head(island), "ballot": Ballot(number, "a")}
    )
    MALFORMED[f"a written of {_number!r}"] = lambda island, number=_number: Synchronize(
        **{**_head(island), "written": Ballot(number, "a")}
    )
    for _field in ("top", "minimum"):
        MALFORMED[f"a {_field} of {_number!r}"] = lambda island, field=_field, number=_number: (
            Synchronize(**{**_head(island), field: Position(number, 0)})
        )
        MALFORMED[f"a {_field} with entry {_number!r}"] = (
            lambda island, field=_field, number=_number: Synchronize(
                **{**_head(island), field: Position(6, number)}
            )
        )
    MALFORMED[f"an entry of government {_number!r}"] = lambda island, number=_number: _bringing(
        island, ENTRY._replace(position=Position(number, 2))
    )
for _id in (None, 7, b"a"):
    MALFORMED[f"a ballot of {_id!r}'s"] = lambda island, id=_id: Prepare(
        **{**_head(island), "ballot": Ballot(9, id)}
    )


def test_valid_requests_are_accepted() -> None:
    """This shows that each malformed request is denied for one reason only."""
    for entries in ((ENTRY, NEXT), (ENTRY, PENDING._replace(previous=ENTRY.position))):
        island = make_island()
        last = island["b"].log.last
        assert last is not None
        assert 0 < last.stamp < 900
        assert not isinstance(island["b"].receive(island.now, _bringing(island, *entries)), Denied)
        assert tuple(island["b"].log)[-2:] == entries
        island = make_island()
        island["b"].receive(island.now, Write(**_head(island), proposals=entries))
        assert island["b"].register == (Ballot(6, "a"), entries)


CHAINS: dict[str, tuple[Any, ...]] = {
    "a place left out": (ENTRY, NEXT._replace(position=Position(6, 4))),
    "a place left out at first": (ENTRY._replace(position=Position(6, 5)),),
    "an entry left out": (ENTRY, NEXT._replace(position=Position(6, 4), previous=Position(6, 3))),
    "a place that is half": (ENTRY._replace(position=Position(6, 2.5)),),  # type: ignore[arg-type]
    "a place that is no int": (ENTRY._replace(position=Position(6, 2.0)),),  # type: ignore[arg-type]
    "a place that is negative": (ENTRY._replace(position=Position(7, -1)),),
    "a number that is no int": (ENTRY._replace(position=Position(6.0, 2)),),  # type: ignore[arg-type]
    "a government that nobody founded": (ENTRY._replace(position=Position(7, 1)),),
    "a government of another position": (
        PENDING._replace(body=government("abc", "de", "f", number=9)),
    ),
    "a government that goes back": (
        ENTRY,
        PENDING._replace(
            position=Position(5, 0),
            previous=ENTRY.position,
            body=government("abc", "de", number=5),
        ),
    ),
    "a previous that is no int": (ENTRY._replace(previous=Position(6, 1.0)),),  # type: ignore[arg-type]
    "a previous that is a pair": (ENTRY._replace(previous=(6, 1)),),  # type: ignore[arg-type]
    "a stamp that is negative": (ENTRY._replace(stamp=-5),),
    "a stamp that is no int": (ENTRY._replace(stamp=True),),
    "a stamp that goes back": (ENTRY, NEXT._replace(stamp=899)),
    "a stamp before that of the top": (ENTRY._replace(stamp=1),),
    "what is no entry": (ENTRY, tuple(NEXT)),
}


@pytest.mark.parametrize("name", CHAINS)
def test_entries_that_do_not_follow_each_other_are_denied(name: str) -> None:
    """Neither committed nor proposed entries are accepted then, not even some of them."""
    entries = CHAINS[name]
    island = make_island()
    island["b"].receive(island.now, Prepare(**{**_head(island), "ballot": Ballot(9, "a")}))
    head = {**_head(island), "ballot": Ballot(9, "a")}
    before = observed(island["b"])
    assert island["b"].receive(island.now, _bringing(island, *entries)) == Denied("malformed")
    assert island["b"].receive(island.now, Accept(**head, chain=entries)) == Denied("malformed")
    assert observed(island["b"]) == before
    island = make_island()
    before = observed(island["b"])
    request = Write(**_head(island), proposals=entries)
    assert island["b"].receive(island.now, request) == Denied("malformed")
    head = {**_head(island), "entries": (ENTRY,), "top": ENTRY.position}
    for proposals in ((), ("y",), (ENTRY,), (NEXT._replace(stamp=899),)):
        assert island["b"].receive(island.now, Write(**head, proposals=proposals)) == Denied(
            "malformed"
        )
    assert observed(island["b"]) == before


@pytest.mark.parametrize("name", MALFORMED)
def test_a_bad_request_is_denied_and_changes_nothing(name: str) -> None:
    island = make_island()
    request = MALFORMED[name](island)
    before = observed(island["b"])
    assert isinstance(island["b"].receive(island.now, request), Denied)
    assert observed(island["b"]) == before


def test_a_trim_point_beyond_the_own_log_is_not_passed_on() -> None:
    """This occurs when a citizen has returned and catches up in several steps."""
    island = make_island()
    request = Synchronize(**{**_head(island), "top": Position(9, 9), "minimum": Position(9, 0)})
    assert isinstance(island["b"].receive(island.now, request), Lacks)
    assert island["b"].minimum == Position(9, 0)
    island.pass_time(PING)
    requests = [envelope.request for envelope in island.take("b").envelopes]
    assert [(request.top, request.minimum) for request in requests] == [(TOP, TOP)]
    behind = replace(
        Synchronize(**island.head("d", "b")), top=Position(6, 0), minimum=Position(6, 0)
    )
    reply = island["b"].receive(island.now, behind)
    assert isinstance(reply, Behind)
    assert (reply.top, reply.minimum) == (TOP, TOP)


def test_a_removed_sender_or_an_earlier_incarnation_is_told_it_is_exiled() -> None:
    island = make_island()
    request = replace(Prepare(**_head(island)), top=Position(6, 0), ballot=Ballot(9, "a"))
    before = observed(island["b"])
    for stale in (replace(request, sender="z"), replace(request, sender_cookie="old")):
        assert island["b"].receive(island.now, stale) == Exiled(6)
        assert observed(island["b"]) == before


def test_a_legislator_that_has_not_joined_denies_everything() -> None:
    island = make_island()
    fresh = Legislator("b")
    assert isinstance(fresh.receive(island.now, Synchronize(**_head(island))), Denied)
    assert fresh.inspect().republic is None


# -- citizens and governments: the message names the rule ----------------------------------------


@pytest.mark.parametrize(
    "fields",
    [
        {"id": "", "cookie": 1},
        {"id": 7, "cookie": 1},
        {"id": "a"},
        {"id": "a", "cookie": None},
        {"id": "a", "cookie": 1.5},
        {"id": "a", "cookie": 1, "properties": 7},
        {"id": "a", "cookie": 1, "unknown": 7},
    ],
)
def test_a_citizen_is_described_in_full(fields: dict[str, Any]) -> None:
    with pytest.raises(InvalidCitizen):
        Citizen(**fields)


def _fields(**changed: Any) -> dict[str, Any]:
    valid = government("abc", "de", "f")
    return {**{name: getattr(valid, name) for name in Government.model_fields}, **changed}


ARRIVED = {id: Position(place + 1, 0) for place, id in enumerate("abcdef")}
CITIZENS = {id: citizen(id) for id in "abcdef"}


@pytest.mark.parametrize(
    ("rule", "changed"),
    [
        ("entry 0", {"position": Position(6, 1)}),
        ("numbered from 1", {"position": Position(0, 0)}),
        ("leader first", {"majority": (), "minority": ()}),
        ("disjoint seats", {"minority": ("d", "a")}),
        ("disjoint seats", {"majority": ("a", "b", "b"), "minority": ("d", "e")}),
        ("strict majority", {"majority": ("a", "b"), "minority": ("c", "d", "e")}),
        ("strict majority", {"majority": ("a", "b"), "minority": ("c", "d")}),
        ("every citizen has one seat", {"constituents": ()}),
        ("every citizen has one seat", {"constituents": ("f", "g")}),
        ("every seat has arrived", {"arrived": {**ARRIVED, "g": Position(1, 0)}}),
        ("every seat has arrived", {"arrived": {"a": Position(1, 0)}}),
        ("one-to-one arrivals", {"arrived": {**ARRIVED, "b": Position(1, 0)}}),
        ("arrival lies in the future", {"arrived": {**ARRIVED, "b": Position(9, 0)}}),
        ("acclimated lists a citizen twice", {"acclimated": ("a", "a")}),
        ("acclimated names an id", {"acclimated": ("z",)}),
        ("another id's citizen", {"citizens": {**CITIZENS, "a": citizen("z")}}),
        ("majority", {"majority": "abc"}),
        ("citizens", {"citizens": {**CITIZENS, "a": {"id": ""}}}),
        ("unknown", {"unknown": 1}),
    ],
)
def test_a_government_names_the_rule_that_is_broken(rule: str, changed: dict[str, Any]) -> None:
    with pytest.raises(InvalidGovernment, match=rule):
        Government(**_fields(**changed))
    assert Government(**_fields()).leader == "a"


def test_a_government_is_frozen() -> None:
    current = government("abc", "de")
    with pytest.raises(ValueError, match="frozen"):
        current.majority = ("b",)  # type: ignore[misc]
