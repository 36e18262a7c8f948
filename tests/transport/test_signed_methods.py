"""The public methods of an island's actors take only signed arguments."""

import inspect
import re

import pytest

from paxos_ray.citizen.actor import CitizenActor
from paxos_ray.coordinator.coordinator import CoordinatorActor
from paxos_ray.coordinator.deputy import DeputyActor
from paxos_ray.hosting.host_actor import HostActor
from paxos_ray.transport.starter import StarterActor


@pytest.mark.parametrize(
    "actor", [CitizenActor, CoordinatorActor, DeputyActor, HostActor, StarterActor]
)
def test_no_actor_calls_its_own_signed_methods(actor: type) -> None:
    """Such a call has no signature, so it would always fail."""
    signed = {name for name in vars(actor) if not name.startswith("_")}
    members = [member for base in actor.__mro__[1:-1] for member in vars(base).values()]
    functions = [getattr(member, "fget", member) for member in members]
    source = "".join(map(inspect.getsource, filter(inspect.isfunction, functions)))
    assert signed and source
    assert not signed & set(re.findall(r"\bself\.(\w+)", source))
