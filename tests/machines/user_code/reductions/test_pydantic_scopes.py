"""Pydantic keeps the variables around a model or a validated function, and no pickle may have them.

Which it keeps depends on its version, so the gate also runs this file with the oldest one."""

import io
import pickle
import subprocess
import sys
from types import ModuleType

import pydantic
import pytest

from paxos_ray import testing
from paxos_ray.machines.user_code import by_value

SECRET = b"sk-unused"

HEAD = """
import enum, typing
import paxos_ray, pydantic
from pydantic import BaseModel, ConfigDict, Field

API_KEY = "sk-unused"
"""

BODY = """
api_key = "sk-unused"
T = typing.TypeVar("T")
least = 1

def log_in():
    return "sk-unused"

class Size(enum.IntEnum):
    LARGE = 7

{definition}

class Shop:
    def size(self, text):
        return int({use})
"""

KINDS = {
    "model": ("class Line(BaseModel): size: Size", "Line(size=text).size"),
    "deferred model": (
        "class Line(BaseModel, defer_build=True): size: typing.Annotated[Size, Field(ge=least)]",
        "Line(size=text).size",
    ),
    "rebuilt model": (
        "class Line(BaseModel): size: Later\nLater = Size\nLine.model_rebuild()",
        "Line(size=text).size",
    ),
    "generic model": (
        "class Line(BaseModel, typing.Generic[T]):\n    size: Size\n    note: T",
        "Line[str](size=text, note='').size",
    ),
    "subclass": (
        "class Base(BaseModel): size: Size\nclass Line(Base): pass",
        "Line(size=text).size",
    ),
    "dataclass": ("@pydantic.dataclasses.dataclass\nclass Line: size: int", "Line(text).size"),
    "adapter": (
        "class Line(BaseModel): size: Size\nlines = pydantic.TypeAdapter(list[Line])",
        "lines.validate_python([{'size': text}])[0].size",
    ),
    "function": ("@pydantic.validate_call\ndef parse(size: int): return size", "parse(text)"),
    "deferred function": (
        "@pydantic.validate_call(config=ConfigDict(defer_build=True))\n"
        "def parse(size: pydantic.PositiveInt): return size",
        "parse(text)",
    ),
}

PACKERS = {
    "class": by_value.pack_class,
    "hosts": lambda cls: by_value.pack_for_hosts([cls], io.BytesIO(), lambda _: None),
    "function": lambda cls: by_value.pack_function(lambda: cls),
    "value": by_value.pack,
    "large value": lambda cls: by_value.pack_in_parts(cls, lambda _: True),
}


@pytest.fixture(params=["module", "function"])
def define(request, monkeypatch):
    """Returns a new class `Shop` that uses one of the `KINDS`, in a module or in a function."""

    def define(kind):
        definition, use = KINDS[kind]
        body = BODY.format(definition=definition, use=use)
        if request.param == "function":
            body = "def make():" + body.replace("\n", "\n    ") + "\n    return Shop\nShop = make()"
        module = ModuleType("shop_with_key")
        monkeypatch.setitem(sys.modules, module.__name__, module)
        exec(HEAD + body, vars(module))
        return module.Shop

    return define


@pytest.mark.parametrize("kind", KINDS)
def test_no_pickle_has_an_unused_variable(define, kind):
    assert [name for name, pack in PACKERS.items() if SECRET in pack(define(kind))] == []


def test_a_model_that_cannot_be_built_has_none_either():
    api_key = "sk-unused"

    class Line(pydantic.BaseModel):
        size: Undefined  # noqa: F821

    assert api_key.encode() not in by_value.pack_class(Line)


def test_the_classes_validate_in_another_process(define):
    pickles = {kind: by_value.pack_class(define(kind)) for kind in KINDS}
    program = (
        "import pickle, sys\n"
        "for kind, packed in pickle.load(sys.stdin.buffer).items():\n"
        "    assert pickle.loads(packed)().size('7') == 7, kind"
    )
    subprocess.run([sys.executable, "-c", program], input=pickle.dumps(pickles), check=True)


@pytest.mark.parametrize("kind", ["model", "function"])
def test_a_deployment_has_no_unused_variable(define, kind):
    cls = define(kind)
    with testing.island() as island:
        shops = island.actors("shops", cls, source=False)
        assert shops["a"].size("7") == 7
        island.actors("shops", cls, source=False)
        assert shops.status().version == 1
        with island._server._lock:
            assert SECRET not in pickle.dumps(island._server._replica.snapshot())
