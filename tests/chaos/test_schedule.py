"""The schedule of faults depends only on the seed, and contains each kind of fault."""

from itertools import islice

import pytest

from paxos_ray.chaos.schedule import HOST_KINDS, KINDS, LASTING, Round, rounds


def taken(seed: int, kinds: tuple[str, ...] = KINDS, majority: bool = False) -> list[Round]:
    return list(islice(rounds(seed, kinds, majority), 60))


def test_the_schedule_depends_on_the_seed() -> None:
    assert taken(3) == taken(3)
    assert taken(3) != taken(4)


@pytest.mark.parametrize("seed", range(20))
def test_each_kind_comes_once_before_any_comes_twice(seed: int) -> None:
    kinds = [kind for kind in KINDS if kind not in LASTING]
    first = [each.strikes[0].kind for each in taken(seed)]
    for begin in range(0, 49, len(kinds)):
        assert sorted(first[begin : begin + len(kinds)]) == sorted(kinds)


@pytest.mark.parametrize("seed", range(20))
def test_at_most_two_faults_together_of_different_kinds(seed: int) -> None:
    for each in taken(seed):
        assert 1 <= len(each.strikes) <= 2
        assert len({strike.kind for strike in each.strikes}) == len(each.strikes)
        assert not any(strike.majority for strike in each.strikes)
    assert any(len(each.strikes) == 2 for each in taken(seed))


def test_only_requested_faults_happen() -> None:
    strikes = [strike for each in taken(1, ("kill", "scale")) for strike in each.strikes]
    assert {strike.kind for strike in strikes} == {"kill", "scale"}
    assert {strike.part for strike in strikes} == {"leader", "voter", "any", "up", "down"}


def test_a_majority_is_only_hit_on_request_and_never_killed() -> None:
    hit = [each.strikes for each in taken(1, majority=True) if each.strikes[0].majority]
    assert {strikes[0].kind for strikes in hit} == {"freeze", "partition"}
    assert {len(strikes) for strikes in hit} == {1}


@pytest.mark.parametrize("seed", range(5))
def test_faults_of_hosts_are_added_to_the_first_rounds_and_change_nothing_else(seed: int) -> None:
    added = []
    for plain, full in zip(taken(seed), taken(seed, (*KINDS, *HOST_KINDS)), strict=True):
        assert full._replace(strikes=full.strikes[: len(plain.strikes)]) == plain
        added.append([strike.kind for strike in full.strikes[len(plain.strikes) :]])
    assert sorted(added[:5]) == [[], [], *([kind] for kind in sorted(HOST_KINDS))]


def test_faults_of_hosts_alone_fill_all_rounds() -> None:
    assert {each.strikes[0].kind for each in taken(1, HOST_KINDS)} == {*HOST_KINDS}


def test_faults_that_last_for_the_whole_run_are_in_no_round() -> None:
    assert taken(1, ("rpc",)) == []


@pytest.mark.parametrize("kinds", [(), ("kill", "flood")])
def test_no_faults_and_unknown_faults_are_rejected(kinds: tuple[str, ...]) -> None:
    with pytest.raises(ValueError, match=r"unknown faults: flood|no faults were specified"):
        next(rounds(1, kinds))


def test_a_draw_picks_an_existing_candidate() -> None:
    strike = taken(1)[0].strikes[0]
    assert strike._replace(draw=0.0).pick(3) == 0
    assert strike._replace(draw=0.999999).pick(3) == 2
    assert strike._replace(draw=1.0).pick(3) == 2
