"""Which values are accepted for numbers, strings and flags, and what they are converted to."""

import math
import subprocess
import sys
from decimal import Decimal
from enum import Enum, IntEnum, IntFlag, StrEnum
from fractions import Fraction
from typing import Any

import pytest

from paxos_ray.core.errors import InvalidArgument
from paxos_ray.machines.values.checks import flag, integer, native, number, seconds, text

try:
    import numpy as np
except ImportError:  # the types below behave like numpy's
    np = None


class Size(IntEnum):
    LARGE = 3


class Mode(IntFlag):
    FAST = 2


class Colour(StrEnum):
    RED = "red"


class Shape(str, Enum):  # noqa: UP042 - whose text is "Shape.ROUND", while its value is "round"
    ROUND = "round"


class Index:
    def __index__(self) -> int:
        return 7


class Int(int):
    def __str__(self) -> str:
        return "wrong"

    __repr__ = __str__


class Float(float):
    pass


class Text(str):
    def __str__(self) -> str:
        return "wrong"


class Bytes(bytes):
    def __bytes__(self) -> bytes:
        return b"wrong"


NUMBERS = [(Size.LARGE, 3), (Mode.FAST, 2), (Index(), 7), (Int(5), 5), (Float(1.5), 1.5)]
TEXTS = [(Colour.RED, "red"), (Shape.ROUND, "round"), (Text("a"), "a"), (Bytes(b"b"), b"b")]
FLAGS: list[tuple[Any, bool]] = []
OTHERS: list[Any] = [Decimal(1), Fraction(1, 3), Fraction(2), 1j, [1], int, object]
if np is not None:
    NUMBERS += [
        (np.array([1, 2]).sum(), 3),
        (np.uint8(255), 255),
        (np.array(4), 4),
        (np.float64(1.5), 1.5),
        (np.float32(0.5), 0.5),
    ]
    TEXTS += [(np.str_("n"), "n"), (np.bytes_(b"n"), b"n")]
    FLAGS += [(np.True_, True), (np.False_, False)]
    OTHERS += [np.array([1, 2]), np.datetime64("2026-01-01"), np.timedelta64(5, "s")]


@pytest.mark.parametrize(("argument", "plain"), [*NUMBERS, *TEXTS, *FLAGS])
def test_an_equivalent_of_a_plain_value_is_converted(argument: Any, plain: Any) -> None:
    result = native(argument)
    assert type(result) is type(plain)
    assert result == plain


@pytest.mark.parametrize("value", [0, 1 << 99, -1.5, True, None, "", "a", b"b", bytearray(b"c")])
def test_a_plain_value_is_unchanged(value: Any) -> None:
    assert native(value) is value


@pytest.mark.parametrize("value", OTHERS, ids=repr)
def test_other_values_are_unchanged(value: Any) -> None:
    assert native(value) is value


def test_the_conversion_does_not_import_numpy() -> None:
    code = (
        "import sys; from paxos_ray.machines.values.checks import native; native(object()); "
        "sys.exit('numpy' in sys.modules)"
    )
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0


@pytest.mark.parametrize(
    ("check", "argument", "result"),
    [
        (integer, Size.LARGE, 3),
        (number, Index(), 7),
        (number, -math.inf, -math.inf),
        (seconds, Float(0.5), 0.5),
        (seconds, math.inf, math.inf),
        (text, Colour.RED, "red"),
        (flag, False, False),
    ],
)
def test_a_named_argument(check: Any, argument: Any, result: Any) -> None:
    assert check("x", argument) == result
    assert type(check("x", argument)) is type(result)


@pytest.mark.parametrize(
    ("check", "wrong", "message"),
    [
        (integer, True, "x must be a whole number, not True"),
        (integer, 1.0, "x must be a whole number, not 1.0"),
        (integer, "1", "x must be a whole number, not '1'"),
        (integer, None, "x must be a whole number, not None"),
        (number, math.nan, "x must be a number, not nan"),
        (number, False, "x must be a number, not False"),
        (number, "1", "x must be a number, not '1'"),
        (seconds, -1, "x must be a number of seconds or a timedelta, not below 0, not -1"),
        (seconds, math.nan, "x must be a number of seconds or a timedelta, not below 0, not nan"),
        (seconds, None, "x must be a number of seconds or a timedelta, not below 0, not None"),
        (text, "", "x must be a text that is not empty, not ''"),
        (text, b"a", "x must be a text that is not empty, not b'a'"),
        (flag, 1, "x must be True or False, not 1"),
    ],
)
def test_a_named_argument_of_a_wrong_type(check: Any, wrong: Any, message: str) -> None:
    with pytest.raises(InvalidArgument, match=f"^{message}$"):
        check("x", wrong)


def test_a_number_that_is_too_small() -> None:
    assert integer("x", 1, least=1) == 1
    with pytest.raises(InvalidArgument, match="x must be a whole number of at least 1, not 0"):
        integer("x", 0, least=1)
