"""The calls of a client depend only on its name and the seed, and their results can be checked."""

from paxos_ray.chaos.random_calls import (
    EPOCH_S,
    KEYS,
    SHORT_TIMEOUT_S,
    RandomCalls,
    is_private_counter,
    private_counter,
)

RUN = "chaos-x"


def test_the_same_name_and_seed_make_the_same_calls() -> None:
    def calls_of(name: str, seed: int) -> list[object]:
        generator = RandomCalls(RUN, name, seed)
        return [generator.next(float(at)) for at in range(50)]

    assert calls_of("home-0.0/0", 1) == calls_of("home-0.0/0", 1)
    assert calls_of("home-0.0/0", 1) != calls_of("home-0.0/1", 1)
    assert calls_of("home-0.0/0", 1) != calls_of("home-0.0/0", 2)


def test_all_kinds_of_calls_are_made_and_few_have_a_short_timeout() -> None:
    generator = RandomCalls(RUN, "home-0.0/0", 1)
    calls = [generator.next(0.0) for _ in range(2_000)]
    assert {call.method for call in calls} == {"increment", "value", "compare_and_set"}
    assert len({call.object for call in calls}) == KEYS
    short = sum(call.timeout_s == SHORT_TIMEOUT_S for call in calls)
    assert 0 < short < 200
    assert {call.writes for call in calls if call.method == "value"} == {False}


def test_each_epoch_has_objects_of_its_own() -> None:
    generator = RandomCalls(RUN, "home-0.0/0", 1)
    early = {generator.next(0.0).object for _ in range(100)}
    late = {generator.next(EPOCH_S).object for _ in range(100)}
    assert not early & late


def test_compare_and_set_expects_the_last_value_seen() -> None:
    generator = RandomCalls(RUN, "home-0.0/0", 1)
    expected: dict[str, int] = {}
    for number in range(1, 500):
        call = generator.next(number / 20)
        if call.method == "compare_and_set":
            assert call.arguments[0] == expected.get(call.object, 0)
            generator.remember(call, True)
        else:
            generator.remember(call, number)
            expected[call.object] = number


def test_a_client_that_may_not_write_only_reads() -> None:
    generator = RandomCalls(RUN, "home-0.0/0", 1)
    assert {generator.read(0.0).writes for _ in range(50)} == {False}


def test_the_counter_of_one_client_alone() -> None:
    assert is_private_counter(RUN, private_counter(RUN, "home-0.0"))
    assert not is_private_counter(RUN, f"{RUN}/0/1")
    assert not is_private_counter(RUN, private_counter("another", "home-0.0"))
