"""Values in the log, as JSON for other programs."""

import json
import math
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, IntEnum
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest

from paxos_ray.machines.errors import InvalidArguments
from paxos_ray.machines.replica.log_entries import LogOperation, jsonable


class Size(IntEnum):
    LARGE = 3


class Colour(str, Enum):  # noqa: UP042 - whose text is "Colour.RED"
    RED = "red"


class Shy:
    def __repr__(self) -> str:
        raise RuntimeError


endless: list[Any] = []
endless.append(endless)


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ({"a": [1, (2.5, None, True)]}, {"a": [1, [2.5, None, True]]}),
        (datetime(2026, 1, 1, 12, tzinfo=UTC), "2026-01-01T12:00:00+00:00"),
        (datetime(2026, 1, 1, 12, tzinfo=ZoneInfo("Asia/Tokyo")), "2026-01-01T12:00:00+09:00"),
        (date(2026, 1, 1), "2026-01-01"),
        (time(1, 2, 3), "01:02:03"),
        (timedelta(minutes=1, microseconds=5), 60.000005),
        (Decimal("1.10"), "1.10"),
        (UUID(int=1), "00000000-0000-0000-0000-000000000001"),
        ([Size.LARGE, Colour.RED], [3, "red"]),
        ([math.nan, -math.inf], ["nan", "-inf"]),
        (b"a", "b'a'"),
        (Shy(), "<Shy>"),
        ({1}, "{1}"),
        (1 << 20_000, hex(1 << 20_000)),
        (
            {date(2026, 1, 1): 1, (1, 2): 2, b"a": 3, None: 4, 5: 6, Colour.RED: 7, 1.5: 8},
            {"2026-01-01": 1, "[1, 2]": 2, "b'a'": 3, "null": 4, "5": 6, "red": 7, "1.5": 8},
        ),
    ],
    ids=lambda value: type(value).__name__,
)
def test_a_value_in_json(value: Any, expected: Any) -> None:
    assert json.loads(json.dumps(jsonable(value), allow_nan=False)) == expected


def test_an_endless_value_is_cut_off_at_some_depth() -> None:
    assert json.dumps(jsonable(endless)).startswith("[[[")


def test_an_operation_in_json() -> None:
    called: Any = (7, "shop", "put", ("a", {"at": date(2026, 1, 1)}))
    expected = {"sequence": 7, "object": "shop", "method": "put"}
    expected |= {"arguments": ["a", {"at": "2026-01-01"}]}
    assert LogOperation(*called, Decimal(1)).jsonable() == {**expected, "value": "1"}
    failed = LogOperation(*called, None, InvalidArguments("no"))
    assert failed.jsonable() == {**expected, "error": "InvalidArguments: no"}
