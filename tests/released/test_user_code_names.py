"""`machines.user_code` reads and writes the names that its modules had in release 0.18."""

import pickle
import sys
from types import ModuleType

import pytest

from paxos_ray.machines.user_code.applications import Application
from paxos_ray.machines.user_code.by_value import Catalogue, pack
from paxos_ray.machines.user_code.changed_classes import FieldMatcher
from paxos_ray.machines.user_code.digests.structural_digest import structural_digest
from paxos_ray.released_names import NAMES
from tests.released.evaluation import evaluate

pytestmark = pytest.mark.slow

ATLAS = """
from typing import NamedTuple

class Place(NamedTuple):
    {}: int
    {}: int

def unit():
    return "{}"
"""

EARLIER = f"""
from types import ModuleType
from paxos_ray.machines.pickling.by_value import Catalogue, pack, unpack
from paxos_ray.machines.pickling.applications import Application
from paxos_ray.machines.pickling.structural_digest import structural_digest

atlas = sys.modules["atlas"] = ModuleType("atlas")
exec({ATLAS.format("north", "east", "mile")!r}, vars(atlas))
catalogue = Catalogue({{}}, Application(["atlas"]))
"""


class Version(Application):
    """A version of `atlas` that, as on a host, is not the one with the ordinary name."""

    def __init__(self, *words: str) -> None:
        super().__init__(["atlas"])
        self.atlas = ModuleType("atlas")
        exec(ATLAS.format(*words), vars(self.atlas))

    def module(self, name: str) -> ModuleType:
        return self.atlas


def test_a_reordered_named_tuple_keeps_the_values_that_the_previous_release_stored() -> None:
    place = "atlas.Place(north=1, east=2)"
    by_value, from_source = evaluate(
        "0.18.0", EARLIER, f"(pack({place}), pack(({place}, atlas.unit), catalogue))"
    )
    version = Version("east", "north", "kilometer")
    expected = version.atlas.Place(north=1, east=2)
    catalogue = Catalogue({("atlas", "Place"): version.atlas.Place}, version)
    assert FieldMatcher(catalogue).load_complete(by_value) == expected
    assert FieldMatcher(catalogue).load_complete(from_source) == (expected, version.atlas.unit)


def test_the_previous_release_loads_the_values_of_an_application(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    version = Version("north", "east", "kilometer")
    monkeypatch.setitem(sys.modules, "atlas", version.atlas)
    vars(version.atlas)["__spec__"] = None
    inner = eval("lambda: unit()", vars(version.atlas))
    packed = pack((version.atlas.Place(1, 2), version.atlas.unit, inner), Catalogue({}, version))
    source = f"{EARLIER}\nplace, unit, inner = unpack(argument)"
    assert evaluate("0.18.0", source, "(place.east, unit(), inner())", packed) == (
        2,
        "mile",
        "mile",
    )


def test_each_moved_name_has_the_pickle_and_the_digest_that_it_had() -> None:
    former = "paxos_ray.machines.pickling.", "paxos_ray.durable.code."
    names = [
        (module, name) for module in NAMES if module.startswith(former) for name in NAMES[module]
    ]
    assert ("paxos_ray.machines.pickling.by_name", "named_member") in names
    source = f"""{EARLIER}
from importlib import import_module
found = [getattr(import_module(module), name) for module, name in argument]
"""
    before = evaluate(
        "0.18.0", source, "[(pickle.dumps(x), structural_digest(x)) for x in found]", names
    )
    found = [getattr(sys.modules[module], name) for module, name in names]
    assert [(pickle.dumps(each), structural_digest(each)) for each in found] == before
