"""A fingerprint covers the user's code, but not the parts that libraries generate per process."""

import os
import pickle
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from paxos_ray.machines.classes.deployed_class import pack_for_deployment
from paxos_ray.machines.classes.results import value_of
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import encode_raise
from paxos_ray.machines.user_code.by_value import pack
from paxos_ray.machines.user_code.digests.fingerprint import base_of, fingerprint
from tests.machines.programs import program
from tests.machines.shop import Shop
from tests.released.installed import unpacked

ROOT = Path(__file__).parents[4]

LIBRARY = """
import abc, dataclasses, enum, functools, logging, re, typing
import attrs, paxos_ray, pydantic, typing_extensions

T = typing.TypeVar("T")

class Size(enum.Enum):
    S, M, L, XL = range(4)

class Right(enum.IntFlag):
    READ = 1
    WRITE = 2

class Address(typing_extensions.TypedDict):
    street: str

class Line(pydantic.BaseModel):
    sku: str = pydantic.Field("a", max_length=8)
    sizes: set[Size] = {Size.S, Size.M, Size.L}
    parts: list["Line"] = []
    to: Address | None = None
    _seen: int = 0

    @pydantic.field_validator("sku", mode="after")
    @classmethod
    def clean(cls, sku):
        return sku.lower()

class Page(pydantic.BaseModel, typing.Generic[T]):
    items: list[T] = []

@pydantic.dataclasses.dataclass
class Price:
    cents: int = 0

@attrs.frozen
class Tag:
    text: str = "new"

@dataclasses.dataclass(frozen=True, slots=True)
class Point:
    x: int = 0

class Pair(typing.NamedTuple):
    left: int = 0

class Priced(typing.Protocol):
    def price(self): ...

class Rope(Priced, abc.ABC):
    def price(self):
        return 1

class Words(frozenset):
    pass

@functools.cache
def double(n):
    return 2 * n

def uses(value, use):
    @paxos_ray.replicated
    class User:
        def run(self):
            use(value)
    return User

CLASSES = {
    "model": uses(Line, lambda cls: (setattr(cls(), "sku", "b"), cls.model_json_schema())),
    "instance of a model": uses(Line(), repr),
    "generic model": uses(Page[Price], lambda cls: cls()),
    "pydantic dataclass": uses(Price, lambda cls: cls()),
    "adapter": uses(pydantic.TypeAdapter(list[Price]), lambda each: each.validate_python([])),
    "attrs": uses(Tag, lambda cls: hash(cls())),
    "set of members": uses(frozenset(Size), len),
    "subclass of a set": uses(Words("abcdef"), len),
    "flag": uses(Right, lambda cls: (cls(3), ~cls.READ)),
    "protocol": uses(Rope, lambda cls: cls()),
    "standard library": uses(
        (Point, Pair, Size, double, re.compile("a+"), logging.getLogger("shop"), {"a", "b", "c"}),
        lambda each: (each[0](), each[3](1)),
    ),
}
"""

DEFERRED = """
class Early(pydantic.BaseModel, defer_build=True):
    later: "Later | None" = None

class Later(pydantic.BaseModel):
    pass

CLASSES["deferred model"] = uses(Early, lambda cls: cls())
"""

REPORT = """
import pickle, sys
try:
    from paxos_ray.machines.classes.deployed_class import pack_for_deployment
except ImportError:  # an earlier release
    from paxos_ray.machines.blueprint import blueprint_of as pack_for_deployment
found = {}
for name, cls in CLASSES.items():
    before = pack_for_deployment(cls)
    cls().run()
    found[name] = before, pack_for_deployment(cls)
pickle.dump(found, sys.stdout.buffer)
"""

PackedClasses = dict[str, tuple[tuple[str, bytes], ...]]


def packed_classes(source: str, package: Path, seed: int, folder: Path) -> PackedClasses:
    """The fingerprint and the pickle of each class in a new process, before and after its use."""
    done = subprocess.run(
        [sys.executable, "-c", source + REPORT],
        env={**os.environ, "PYTHONPATH": str(package), "PYTHONHASHSEED": str(seed)},
        cwd=folder,
        capture_output=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr.decode()
    found: PackedClasses = pickle.loads(done.stdout)
    return found


@pytest.fixture(scope="module")
def present(tmp_path_factory: pytest.TempPathFactory) -> PackedClasses:
    return packed_classes(LIBRARY + DEFERRED, ROOT, 1, tmp_path_factory.mktemp("program"))


def test_each_process_has_the_same_fingerprints(present: PackedClasses, tmp_path: Path) -> None:
    other = packed_classes(LIBRARY + DEFERRED, ROOT, 2, tmp_path)
    unstable = [name for name in other if len({f for f, _ in present[name] + other[name]}) > 1]
    assert unstable == []


def test_objects_of_the_last_release_are_recognised(
    present: PackedClasses, tmp_path: Path, log: Any
) -> None:
    log.append(encode_raise(LEVEL, ()))
    shop, released = Shop(log), packed_classes(LIBRARY, unpacked("0.3.0"), 3, tmp_path)
    assert released["model"][0][0] != present["model"][0][0]
    assert released["standard library"][0][0] == base_of(present["standard library"][0][0])
    for name, (_, deployed) in released.items():
        assert value_of(shop.send(("", "deploy", (name, *deployed, pack(((), {})))))[0])
        assert shop.replica.query("", "compare", (name, *present[name][0])) == "same", name
    assert shop.replica.query("", "compare", ("model", *present["attrs"][0])) == "different"


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [
        ("model", "sku: str", "sku: bytes"),
        ("model", "max_length=8", "max_length=9"),
        ("model", "max_length=8", "max_length=8, description='what is sold'"),
        ("model", "Size.L}", "Size.XL}"),
        ("model", "street: str", "street: int"),
        ("model", "_seen: int = 0", "_seen: int = 1"),
        ("model", "sku.lower()", "sku.upper()"),
        ("model", 'mode="after"', 'mode="before"'),
        ("model", 'validator("sku"', 'validator("sku", "to"'),
        ("model", "Line(pydantic.BaseModel", "Line(pydantic.BaseModel, extra='forbid'"),
        ("generic model", "Page[Price]", "Page[int]"),
        ("pydantic dataclass", "cents: int", "cents: float"),
        ("adapter", "list[Price]", "set[Price]"),
        ("attrs", '"new"', '"old"'),
        ("subclass of a set", "abcdef", "abcdeg"),
        ("flag", "WRITE = 2", "WRITE = 4"),
    ],
)
def test_a_real_change_counts(log: Any, name: str, old: str, new: str) -> None:
    assert old in LIBRARY
    shop, first = Shop(log), program(LIBRARY).CLASSES[name]
    shop.deploy(first)
    assert fingerprint(program(LIBRARY).CLASSES[name]) == fingerprint(first)
    second = pack_for_deployment(program(LIBRARY.replace(old, new)).CLASSES[name])
    assert shop.replica.query("", "compare", ("x", *second)) == "different"
