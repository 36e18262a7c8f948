"""A method that the actor's handle would hide is refused, unless it is already deployed."""

import pytest

import paxos_ray
from paxos_ray.durable.deploy import plans
from tests.support.soon import SOON_S


def phone_class(release):
    class Phone:
        @paxos_ray.workflow
        async def call(self):
            return await paxos_ray.context().receive("answer"), release

    return Phone


def test_a_hidden_method_is_refused(island):
    class Radio:
        def watch(self):  # only the handles of replicated objects have this
            return self._method()

        def _method(self):
            return "on"

    with pytest.raises(paxos_ray.InvalidClass, match=r"Phone\.call .* Rename the method"):
        island.actors("devices", phone_class(1))
    assert island.actors("devices", Radio, hosts=1)[1].watch() == "on"
    with pytest.raises(paxos_ray.InvalidClass, match=r"Phone\.call"):
        island.actors("devices", phone_class(1))


def test_a_group_that_has_the_method_keeps_its_runs_and_takes_new_code(island, monkeypatch):
    first = phone_class(1)
    with monkeypatch.context() as patch:
        patch.setattr(plans, "refuse_hidden_methods", lambda *_: None)  # as in 0.18
        phone = island.actors("phones", first, hosts=1)[1]
    run = paxos_ray.typed_method(phone, first.call).start()
    island.actors("phones", first)
    island.actors("phones", phone_class(2))
    run.signal("answer", "hello")
    assert run.result(SOON_S) == ("hello", 2)
