"""`deployment-3` is of release 0.15.0, deployed with an env file that has two variables."""

from __future__ import annotations

import pickle
from types import SimpleNamespace

from paxos_ray.durable.data.deployment_fields import required_variables_of
from paxos_ray.durable.deploy.environment import with_variables
from paxos_ray.retry import Deadline
from paxos_ray.wire.environments import Environment, Origin
from tests.released.shop import HERE


def stored():
    return pickle.loads((HERE / "deployment-3" / "tills.pickle").read_bytes())


def test_a_stored_deployment_names_its_variables():
    assert required_variables_of(stored()) == ["TILL_KEY", "TILL_MODE"]


def test_they_are_dropped_when_an_earlier_release_gives_the_hosts_another_environment():
    for record in (None, ("0123abcd", [], [])):
        assert required_variables_of({**stored(), "environment": record}) == []


def test_a_variable_of_an_earlier_release_is_required_once_it_is_given_again():
    current = stored()
    del current["required_variables"]
    plain = Environment("01", "", {})
    deployer = Environment("02", "", {"env_vars": {"TILL_KEY": "", "TILL_MODE": "live"}})
    environments = SimpleNamespace(
        own=lambda: plain, of_launcher=lambda _: plain, origin=lambda *_: Origin(plain, deployer)
    )
    hosts = SimpleNamespace(environments=environments)
    client = SimpleNamespace(island="shop", link=SimpleNamespace(hosts=hosts))

    def deploy(**variables):
        return with_variables(client, "tills", current, None, variables, False, Deadline(0))

    assert deploy() is None
    new = deploy(TILL_MODE="live")
    assert required_variables_of(new) == ["TILL_MODE"]
    assert new["environment"] == current["environment"]
