"""The event about a new actor is published only if it has all that a host would read."""

import pytest

from paxos_ray.machines.actors.calls import Store, change_of
from paxos_ray.machines.actors.schema.answers import new_actors_of
from paxos_ray.machines.context import Context
from paxos_ray.machines.level import LEVEL, Feature
from tests.machines.actors.methods.old_callers import for_level
from tests.machines.actors.methods.played import Group
from tests.machines.shop import Shop


@pytest.mark.parametrize("level", [Feature.NAMED_FIELDS - 1, LEVEL])
@pytest.mark.parametrize("source", ["nowhere", "options", "parent"])
def test_no_event_hides_the_tenant_of_a_start_in_any_form(log, monkeypatch, level, source):
    shop = Shop(log)
    group = Group(shop, "jobs", LEVEL)
    tenant = "acme", None, None
    parent = Group(shop, "others", LEVEL).begin("parent", attributes=tenant)
    fields = {"options": {"attributes": tenant}, "parent": {"parent": parent.as_parent}}
    arguments = "sa", "id", "work", b"", b"", False
    start = change_of("jobs", Store.start_run, *arguments, **fields.get(source, {}))
    keys = []
    monkeypatch.setattr(Context, "publish", lambda _context, _event, key: keys.append(key))
    shop.send(for_level(start, level))
    assert (new_actors_of(group.host) in keys) == (source == "nowhere")
