"""Functions are stored with their text, which another Python version compiles."""

import pickle
import runpy

import pytest

from paxos_ray import ClassNeeded
from paxos_ray.machines.user_code import stored_code
from paxos_ray.machines.user_code.by_value import pack, unpack
from paxos_ray.machines.user_code.old_formats.bare_code import missing_functions
from paxos_ray.machines.user_code.stored_code import load_code, reduce_code, text_of
from tests.support.foreign_code import without_text

SOURCE = """
import math

def sliced(text="abcdef"):
    return text[:3], text[1::2]

def uses_a_module():
    return math.floor(2.5)

def outer(factor):
    class Local:
        size: int
        def __scaled(self): return factor * 2
        def scaled(self): return self.__scaled()
    return Local

def defines_a_class():
    made = outer(4)
    return made().scaled(), made.__qualname__, made.__annotations__

def has_lambdas():
    return [each(1) for each in (lambda x: x + 1, lambda x: (lambda: x + 2)())]
"""


def defined_in(path, source):
    path.write_text(source)
    return runpy.run_path(str(path))


def from_text(function):
    _, (name, text, free, _, _) = reduce_code(function.__code__)
    return load_code(name, text, free, "2.7", b"")


@pytest.mark.parametrize("name", ["sliced", "uses_a_module", "defines_a_class", "has_lambdas"])
def test_the_bytecode_and_the_text_give_the_same_result(tmp_path, name):
    module = defined_in(tmp_path / "script.py", SOURCE)
    function = module[name]
    expected = function()
    assert unpack(pack(function))() == expected
    for each in (function, module["outer"]):
        each.__code__ = from_text(each)
    assert function() == expected


def test_an_edited_function_has_no_text_but_its_neighbor_does(tmp_path):
    path = tmp_path / "script.py"
    module = defined_in(path, "def price():\n    return 7101\ndef tax():\n    return 7102\n")
    path.write_text("def price():\n    return 99\n\n\ndef tax():\n    return 7102\n")
    assert text_of(module["price"].__code__) == ""
    assert "7102" in text_of(module["tax"].__code__)


def test_a_nested_function_keeps_its_text_without_the_file(tmp_path, monkeypatch):
    path = tmp_path / "script.py"
    packed = pack(defined_in(path, "def make():\n    return lambda: 7103\n")["make"])
    path.unlink()
    monkeypatch.setattr(stored_code, "_origins", {})  # as in a fresh process
    assert text_of(unpack(packed)().__code__) == "lambda: 7103"


def test_code_without_text_loads_raises_and_is_stored_unchanged():
    packed = without_text("2.7")
    assert missing_functions(packed) == ["lost"]
    code = pickle.loads(packed)
    with pytest.raises(ClassNeeded, match=r"function lost was compiled by Python 2\.7"):
        type(from_text)(code, {})()
    assert b"not this Python's bytecode" in pack(code)
