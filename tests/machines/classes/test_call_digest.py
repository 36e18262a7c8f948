"""Equal values have one digest, which never changes. `digest_table.py` lists them."""

import json
from pathlib import Path
from types import FunctionType

import pytest

from paxos_ray.durable.workflows.replay.step_identity import digest_of
from paxos_ray.machines.classes.call_digest import call_digest, equality_digest
from paxos_ray.machines.level import Feature
from paxos_ray.machines.operations import is_same_call
from paxos_ray.machines.user_code.stored_code import load_code, text_of
from tests.machines.classes.digest_table import EQUAL, FILE, PARIS, STEPS, portable_digest, table


def digest(value, level=Feature.PORTABLE_DIGESTS):
    return call_digest("deposit", ([], {}), (value,), {}, level)


def test_the_digests_are_the_pinned_ones():
    found = table()
    assert found == json.loads(FILE.read_text())
    assert {len(digests) for digests in found["calls"].values()} == {1}


def test_calls_are_the_same_only_if_their_arguments_are_equal():
    values = [(name, value) for name, equal in EQUAL.items() for value in equal]
    digests = [(name, digest(value), equality_digest((value,), {})) for name, value in values]
    for name, stored, compared in digests:
        assert {other for other, each, _ in digests if is_same_call(stored, each)} == {name}
        assert {other for other, _, each in digests if each == compared} == {name}
        assert {each for other, _, each in digests if other == name} == {compared}


@pytest.mark.parametrize("name", ["atoms", "dict", "UTC datetime", "Decimal", "UUID", "Counter"])
def test_common_values_have_one_form_at_every_level(name):
    value, *_ = EQUAL[name]
    assert digest(value) == digest(value, level=22)


@pytest.mark.parametrize("function", [*STEPS.values(), *EQUAL["lambda"], *EQUAL["function"]])
def test_a_function_keeps_its_digests_when_it_is_compiled_from_its_text(function):
    code = function.__code__
    recompiled = load_code(code.co_qualname, text_of(code), code.co_freevars, "3.99", b"")
    copy = FunctionType(recompiled, function.__globals__, argdefs=function.__defaults__)
    assert recompiled.co_filename != code.co_filename
    assert portable_digest(copy) == portable_digest(function)
    for version in (4, 5):
        assert digest_of(copy, version) == digest_of(function, version)


def test_other_forms_wait_for_their_level():
    value = Path("a/b"), PARIS
    assert len(digest(value, level=22)) == 16
    assert digest(value).startswith(digest(value, level=22))
