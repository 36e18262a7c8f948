"""A starter lives only while a deployment can need it."""

import asyncio
from types import SimpleNamespace

from paxos_ray.retry import Deadline
from paxos_ray.transport.starter import GRACE_S, Starter
from tests.machines.actors.group import NAME, Store
from tests.machines.conftest import ScriptedLog
from tests.machines.shop import Shop


def test_starters_do_not_pile_up_while_no_new_host_joins() -> None:
    store = Store(Shop(ScriptedLog()))
    client = SimpleNamespace(
        read=lambda query: SimpleNamespace(result=lambda _: store.shop.replica.query(*query))
    )

    def is_needed(id: str) -> bool:
        starter = Starter.__new__(Starter)
        vars(starter).update(_island="", _credentials=None, _connect=lambda *_: client)
        vars(starter).update(_name=NAME, _id=id, _grace=Deadline(0))
        return starter._is_needed()

    for version, id in enumerate("abcd"):
        deployment = {"class": "Cart", "methods": {}, "max_waiting": 1, "environment": (id, [], [])}
        store.change("deploy", "h", version, deployment, 1)
        if version == 0:
            store.join("h-1")
    assert list(filter(is_needed, "abcd")) == ["a", "d"], "the first can become current again"
    store.join("h-4")
    assert list(filter(is_needed, "abcd")) == ["d"]


def test_a_starter_exits_if_its_deployment_came_and_went_between_two_checks(monkeypatch) -> None:
    monkeypatch.setattr("paxos_ray.transport.starter.create_actor", lambda *_: None)
    starter = Starter.__new__(Starter)

    def read_before_the_deployment(limit_s):
        asyncio.run(starter.create(object, {}, ()))
        return []

    client = SimpleNamespace(read=lambda _: SimpleNamespace(result=read_before_the_deployment))
    vars(starter).update(_island="", _credentials=None, _connect=lambda *_: client)
    vars(starter).update(_name=NAME, _id="a", _grace=Deadline(GRACE_S))
    assert starter._is_needed(), "that answer is older than the host"
    assert not starter._is_needed()
