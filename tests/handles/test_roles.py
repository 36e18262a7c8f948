"""How clients treat each method of the standard objects."""

import pytest

from paxos_ray.client.waiting_writes import target_of
from paxos_ray.durable.calling.context_base import without_data
from paxos_ray.handles.grants import affects_grant
from paxos_ray.handles.idempotency import (
    accepts_step_key,
    ends_with_session,
    is_unsafe_to_repeat,
    needs_session,
)
from paxos_ray.handles.outdated_values import is_comparison
from paxos_ray.handles.step_grants import is_followed
from paxos_ray.machines.replica.kinds import KINDS

RELEASED_TRAITS = """
barrier.arrive            session held followed
barrier.cancel            session followed cleanup
barrier.hold
barrier.leave             session followed cleanup
barrier.lift              cleanup
election.campaign         session held grant followed
election.cancel           session grant followed cleanup
election.proclaim         session
election.renew            session held grant cleanup
election.resign           session grant followed cleanup
list.append               keyed unsafe ordered
list.appendleft           keyed unsafe ordered
list.clear                keyed unsafe ordered cleanup
list.extend               keyed unsafe ordered
list.pop                  keyed unsafe ordered
list.popleft              keyed unsafe ordered
list.set                  keyed unsafe ordered
list.trim                 keyed unsafe ordered
lock.acquire              session held grant followed
lock.cancel               session grant followed cleanup
lock.release              session grant followed cleanup
lock.renew                session held grant cleanup
lock.revoke               grant followed cleanup
lock.share                session held grant followed
map.compare_and_set       keyed ordered compares
map.delete                keyed ordered followed cleanup
map.delete_prefix         keyed ordered followed cleanup
map.delete_range          keyed ordered followed cleanup
map.increment             keyed unsafe ordered
map.put                   keyed ordered followed
map.put_if_absent         keyed ordered followed
map.put_if_version        keyed ordered followed
map.touch                 keyed ordered
map.transaction           keyed unsafe ordered followed compares
queue.acknowledge         session grant followed cleanup
queue.answer              session grant followed
queue.bury                session grant followed
queue.cancel              session grant followed cleanup
queue.cancel_unless_id    session grant followed cleanup
queue.claim               session held grant followed
queue.clear               keyed ordered followed cleanup
queue.collect             cleanup
queue.configure           cleanup
queue.confirm             session grant cleanup
queue.drop                keyed ordered
queue.limit_attempts
queue.put                 keyed unsafe ordered
queue.put_later           keyed unsafe ordered
queue.put_many            keyed unsafe ordered
queue.release             session grant followed cleanup
queue.remove              keyed ordered followed cleanup
queue.renew               session held grant cleanup
queue.request             ordered session held
queue.request_kept        ordered session held
queue.resize              keyed ordered
queue.retry               session grant followed
queue.revive              keyed ordered
queue.take                session held grant followed
queue.untake              session grant followed cleanup
rate_limiter.acquire
rate_limiter.cancel       session cleanup
rate_limiter.claim        session
rate_limiter.configure    cleanup
rate_limiter.estimate
rate_limiter.report       session
rate_limiter.resize
semaphore.acquire         session held grant followed
semaphore.cancel          session grant followed cleanup
semaphore.configure       cleanup
semaphore.release         session grant followed cleanup
semaphore.renew           session held grant cleanup
semaphore.resize
semaphore.revoke          grant followed cleanup
sequence.advance          keyed ordered
sequence.reserve          keyed ordered
set.add                   keyed ordered compares
set.add_many              keyed ordered compares
set.clear                 keyed ordered cleanup
set.remove                keyed ordered cleanup compares
set.remove_many           keyed ordered cleanup compares
"""
"""The traits of released methods, with None for each argument. A new method needs no row."""

EXPECTED = {name: traits for name, *traits in map(str.split, RELEASED_TRAITS.strip().splitlines())}


def traits_of(method, arguments):
    operation = "x", method, arguments
    is_keyed = accepts_step_key(method, arguments)
    traits = {
        "keyed": is_keyed,
        "unsafe": is_keyed and is_unsafe_to_repeat(method),
        "ordered": target_of(operation) == "x",
        "session": needs_session(method, arguments),
        "held": ends_with_session(method, arguments),
        "grant": affects_grant(method),
        "followed": is_followed(method),
        "cleanup": without_data(operation) is operation,
        "compares": is_comparison(method),
    }
    return [name for name, applies in traits.items() if applies]


@pytest.mark.parametrize("method", EXPECTED)
def test_a_released_method_keeps_its_traits(method):
    kind, name = method.split(".")
    arguments = (() if name == "transaction" else None,) * KINDS[kind].changes[name].most
    assert traits_of(method, arguments) == EXPECTED[method]


@pytest.mark.parametrize(
    ("method", "arguments", "expected"),
    [
        ("map.put", ("k", 1, None, True), "ordered session held followed"),
        ("map.put_if_absent", ("k", 1, None, True), "ordered session held followed"),
        ("map.put_if_version", ("k", 0, 1, None, True), "ordered session held followed"),
        (
            "map.transaction",
            ([], [("get", "k")], [("put", "k", 1, None, True)]),
            "ordered session held followed compares",
        ),
        (
            "map.transaction",
            ([], [("put", "k", 1), ("get", "k")]),
            "keyed unsafe ordered followed compares",
        ),
        ("queue.request_kept", (1, 0, None, 1_000), "keyed unsafe ordered"),
        ("increment", (1,), "keyed unsafe ordered"),
        ("release", (b"a call to a replicated class",), "keyed unsafe ordered"),
        ("actors.claim", (), "ordered cleanup"),
    ],
)
def test_the_traits_that_depend_on_the_arguments_or_the_callee(method, arguments, expected):
    assert traits_of(method, arguments) == expected.split()


def test_one_query_compares_values():
    queries = [f"{kind}.{name}" for kind in ("list", "map", "set") for name in KINDS[kind].queries]
    assert [query for query in queries if is_comparison(query)] == ["set.contains"]
