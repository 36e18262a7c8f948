"""Messages to objects and groups that were retired."""

from typing import Any

import pytest

from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.operations import REGISTRY, encode_raise
from paxos_ray.machines.replica import message_router
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.standard import messages
from tests.machines.actors.group import KEY, NAME, Store
from tests.machines.conftest import ScriptedLog
from tests.machines.shop import Shop

DEPLOYMENT = {"class": "Cart", "methods": {}, "max_waiting": 9}
MAIL = "actors.deliver", (KEY, "add", b"x", 0, 1)


@pytest.fixture
def store() -> Store:
    return Store(Shop(ScriptedLog())).start()


def deploy(name: str = "old") -> Any:
    return name, "actors.deploy", ("g", 0, DEPLOYMENT, 1)


def retire(name: str = "old") -> Any:
    return REGISTRY, "retire", (name,)


def post(delay_ms: int = 0) -> Any:
    return REGISTRY, "messages.post", ("old", *MAIL, delay_ms, 1)


def counts(shop: Shop) -> tuple[int, int]:
    backlog = shop.replica.query(REGISTRY, "messages.backlog", ())
    return backlog["waiting"], backlog["dead"]


def delivered(store: Store) -> int:
    return store.shop.replica.query("old", "actors.backlog", ())["waiting"]


def test_messages_to_a_retired_group_die_immediately_unlike_those_to_a_future_one(
    store: Store,
) -> None:
    store.shop.send(deploy(), retire())
    store.commit(1, messages=[(name, *MAIL, 0, 1) for name in ("old", "old", "future")])
    assert counts(store.shop) == (1, 2)
    store.shop.send((REGISTRY, "messages.revive", (None,)))
    assert counts(store.shop) == (1, 2)
    store.shop.send(deploy(), deploy("future"), post())
    store.wait(1_000)
    assert (counts(store.shop), delivered(store)) == ((0, 2), 1)


def test_a_new_group_gets_nothing_that_waited_for_the_old_one(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(message_router, "MAX_STEPS", 2)
    store.shop.send(post(), post(), post(), post(500))
    store.shop.send(deploy(), retire(), post(), deploy(), post())
    assert counts(store.shop) == (3, 3), "one entry does a bounded amount of work"
    copy = Replica()
    copy.restore(store.shop.replica.snapshot())
    assert copy.digest() == store.shop.replica.digest()
    for _ in range(3):
        store.wait(500)
    assert (counts(store.shop), delivered(store)) == ((0, 5), 1)


def test_retired_names_are_forgotten_unless_messages_wait(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(messages, "MAX_RETIRED", 2)
    store.shop.send(deploy(), post(500), retire(), retire(NAME), deploy("b"), retire("b"))
    store.shop.send(deploy(), (REGISTRY, "messages.post", (NAME, *MAIL, 0, 1)))
    store.wait(500)
    assert (counts(store.shop), delivered(store)) == ((1, 1), 0)


def test_below_its_level_they_wait() -> None:
    shop = Shop(ScriptedLog())
    shop.log.append(encode_raise(10, ()))
    list(map(value_of, shop.send(deploy(), retire(), post())))
    assert counts(shop) == (1, 0)
