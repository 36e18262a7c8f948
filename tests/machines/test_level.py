"""Feature levels: a log entry raises the level. Until then everything is as in release 0.1.0."""

import json
import pickle
import subprocess
import sys
from random import Random
from typing import Any

import pytest

from paxos_ray.core.government import Citizen, Government
from paxos_ray.core.log import NOTHING, Entry
from paxos_ray.core.position import Position
from paxos_ray.machines.errors import InvalidSnapshot
from paxos_ray.machines.level import FIRST, LEVEL, OLDEST_SERVED, Feature
from paxos_ray.machines.operations import encode_batch, encode_close, encode_open, encode_raise
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import OK, Reply
from paxos_ray.machines.values.digest import run_steps
from tests.released.evaluation import evaluate
from tests.released.installed import SERVED, unpacked

OLD_DIGEST = "164f3159f2a87c0367236351f474972f7fe160510457ffe332a8cce5b5ed7fa0"
"""The digest that release 0.1.0 computes after the entries of `Story`."""


DIGESTS_AT_2 = {
    "": "54e4451645fae96acd0666d71d01c0416333e84f5c5e9be305ffd741ddef3805",
    "l": "27ddb133fff0cbbf8f53e9dcb2874bad8d57c4a27f747c083c13f68c4ab7d3cf",
    "m": "33a126ea49a59d70da00e4db988444359937c0f7fda575f569ff4d0169c70412",
    "sold": "ddfbcfaa96e813d13943b719902ea0b70bfcb7e6d741a59b12f24256002afa54",
}
"""The digests that release 0.2.0 computes after the entries of `OfAMap` at feature level 2."""

FIRST_RELEASE = """
import json, pickle, sys
sys.path.insert(0, sys.argv[1])
from paxos_ray.machines import Replica, __file__ as where
assert where.startswith(sys.argv[1]), where
replica = Replica()
replica.restore(pickle.load(sys.stdin.buffer))
print(json.dumps(replica.digests()))
"""


class Story:
    """An island of these citizens, with a session that holds a lock."""

    def __init__(self, *ids: str) -> None:
        self.replica = Replica()
        self.previous = NOTHING
        self.add(Position(1, 0), 0, government(*ids) if ids else object())
        self.session = Position(1, 1)
        self.add(self.session, 5, encode_open(1_000))
        calls = [("sold", "increment", (3,)), ("m", "map.put", ("k", [1, "x"]))]
        self.add(Position(1, 2), 6, encode_batch(self.session, 1, 0, [*calls, LOCKS]))

    def add(self, position: Position, stamp: int, body: object) -> Any:
        applied = self.replica.apply(Entry(position, self.previous, stamp, body))
        self.previous = position
        return applied

    def next(self, body: bytes) -> Any:
        position = Position(self.previous.government, self.previous.entry + 1)
        return self.add(position, self.replica.last_stamp, body)


LOCKS = ("l", "lock.acquire", ())


def government(*ids: str) -> Government:
    return Government(
        position=Position(len(ids), 0),
        majority=ids,
        arrived={id: Position(number, 0) for number, id in enumerate(ids, 1)},
        citizens={id: Citizen(id=id, cookie=id) for id in ids},
    )


def test_before_the_level_is_raised_the_state_matches_the_first_release() -> None:
    story = Story()
    assert story.replica.level == FIRST
    assert story.replica.digest() == OLD_DIGEST
    assert story.replica.snapshot()["version"] == 2


def test_the_level_is_raised_if_all_citizens_know_it() -> None:
    story = Story("a", "b")
    story.next(encode_raise(LEVEL, ["a"]))  # "b" joined after the request was made
    assert story.replica.level == FIRST
    story.next(encode_raise(LEVEL, ["a", "b", "c"]))
    assert story.replica.level == LEVEL
    story.next(encode_raise(FIRST, ["a", "b", "c"]))
    assert story.replica.level == LEVEL, "it is never lowered"


def test_a_newcomer_gets_the_level_with_the_snapshot() -> None:
    story, newcomer = Story("a"), Replica()
    story.next(encode_raise(LEVEL, ["a"]))
    snapshot: Any = story.replica.snapshot()
    assert snapshot["version"] == 4, "earlier releases refuse it"
    newcomer.restore(snapshot)
    assert (newcomer.level, newcomer.digest()) == (LEVEL, story.replica.digest())


def test_a_snapshot_of_the_first_release_has_the_first_level() -> None:
    story, newcomer = Story("a"), Replica()
    snapshot: Any = story.replica.snapshot()
    del snapshot["level"]
    newcomer.restore(snapshot)
    assert newcomer.level == FIRST


@pytest.mark.parametrize("level", [LEVEL + 1, 0, "2", None])
def test_a_snapshot_of_an_unknown_level_is_rejected(level: Any) -> None:
    snapshot: Any = Story("a").replica.snapshot()
    with pytest.raises(InvalidSnapshot):
        Replica().restore({**snapshot, "version": 4, "level": level})


def test_a_replica_that_does_not_know_the_level_stops() -> None:
    with pytest.raises(RuntimeError, match="needs a newer paxos_ray"):
        Story("a").next(encode_raise(LEVEL + 1, ["a"]))


def test_a_session_is_closed_immediately_and_its_locks_are_released() -> None:
    story = Story("a")
    other = story.next(encode_open(1_000)).position

    story.next(encode_close(story.session))
    assert story.replica.query("l", "lock.holder") is not None, "the first release knows no such"
    story.next(encode_raise(LEVEL, ["a"]))
    applied = story.next(encode_close(story.session))
    assert story.replica.query("l", "lock.holder") is None
    assert [event.value[0] for event in applied.events] == ["ended"]
    late = story.next(encode_batch(story.session, 2, 0, [("sold", "increment", (1,))]))
    assert late.replies[0].status.name == "EXPIRED"
    again = story.next(encode_batch(other, 1, 0, [("sold", "increment", (1,))]))
    assert again.replies == [Reply(OK, 4)]
    story.next(encode_close(story.session))  # closing it again has no effect
    story.add(Position(1, 99), 10_000, encode_open(1_000))  # and all others expire as before
    assert story.replica.due() == 11_001


class OfAMap(Story):
    """The same at that feature level, with a map that has one of everything."""

    def __init__(self, level: int) -> None:
        super().__init__("a")
        self.following = 4
        self.next(encode_raise(level, ["a"]))
        random = Random(level)
        values = [1, True, 1.5, "x", b"x", None, [1, {"a": (2, {3})}], ("y",), 10**30]
        letters = "ab\u00e9\ud800\U0010ffff"
        for number in range(3_000):
            key = "".join(random.choices(letters, k=random.randrange(12)))
            ttl_ms = random.choice((None, None, 10**6 + number))
            calls = [("put", key, values[number % 9], ttl_ms, number % 5 == 0)]
            if number % 700 == 0:
                calls.append(("delete_prefix", key[:1] or "a"))
            if number % 7 == 0:
                calls.append(("touch", key, ttl_ms))
            self.call(*calls)

    def call(self, *calls: Any) -> None:
        operations = [("m", f"map.{method}", arguments) for method, *arguments in calls]
        operations = [(name, method, tuple(each)) for name, method, each in operations]
        applied = self.next(encode_batch(self.session, self.following, 0, operations))
        self.following += len(calls)
        assert all(reply.status is OK for reply in applied.replies)


def test_map_digests_match_the_release_that_added_the_level() -> None:
    replica = OfAMap(2).replica
    assert replica.query("m", "count") > 1_000
    assert replica.digests() == run_steps(replica.digesting()) == DIGESTS_AT_2


@pytest.mark.slow
@pytest.mark.parametrize("level", range(FIRST, LEVEL + 1))
def test_a_snapshot_of_any_level_restores_the_same_state(level: int) -> None:
    story, newcomer = OfAMap(level), Replica()
    expected = story.replica.digests()
    snapshot: Any = story.replica.snapshot()
    steps = story.replica.digesting()
    story.call(("delete_prefix", "a"), ("put", "b", 1))  # must not affect the digests
    assert run_steps(steps) == expected != story.replica.digests()
    sent = pickle.loads(pickle.dumps(snapshot, protocol=5))
    assert type(sent["objects"]["map"]["m"][1]) is (dict if level < 3 else list)
    newcomer.restore(sent)
    assert newcomer.digests() == expected


def test_the_first_release_loads_a_snapshot_and_makes_the_same_digests() -> None:
    replica = OfAMap(FIRST).replica
    done = subprocess.run(
        [sys.executable, "-c", FIRST_RELEASE, str(unpacked("0.1.0"))],
        input=pickle.dumps(replica.snapshot(), protocol=5),
        capture_output=True,
        check=True,
    )
    assert json.loads(done.stdout) == replica.digests()


def test_each_feature_has_a_known_level_that_is_a_plain_integer() -> None:
    levels = [level for name, level in vars(Feature).items() if name.isupper()]
    assert {type(level) for level in levels} == {int}, "levels are stored and sent"
    # A release opens its level before it adds the first feature.
    assert {*levels, LEVEL} == set(range(FIRST + 1, LEVEL + 1))


@pytest.mark.slow
def test_the_oldest_served_level_belongs_to_the_last_release() -> None:
    level = evaluate(SERVED, "from paxos_ray.machines import LEVEL", "LEVEL")
    assert level == OLDEST_SERVED
