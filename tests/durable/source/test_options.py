"""The values that `Source` takes."""

from dataclasses import FrozenInstanceError, astuple
from pathlib import Path

import pytest

from paxos_ray import InvalidArgument, Source


def test_each_option_takes_one_value_or_several():
    assert astuple(Source()) == ((), (), ())
    assert astuple(Source("a/b", Path("c"), "d.e")) == (("a/b",), ("c",), ("d.e",))
    assert Source(iter("ba"), ["b", Path("a")], ("b", "a")) == Source(*[["b", "a"]] * 3)
    assert Source(["b", "a"]).include == ("b", "a")
    with pytest.raises(FrozenInstanceError):
        Source().include = ()


@pytest.mark.parametrize("kind", [set, frozenset])
def test_a_set_is_sorted(kind):
    assert Source(kind("qwertyuiop")).include == tuple("eiopqrtuwy")


@pytest.mark.parametrize("option", ["include", "exclude", "shared"])
@pytest.mark.parametrize("value", ["", "a\0", b"a", 1, [["a"]], ".", "/a", "a/../b", "a\\b"])
def test_a_bad_value_is_rejected_with_its_option(option, value):
    with pytest.raises(InvalidArgument, match=f"^{option} "):
        Source(**{option: value})
