"""Frames and arrays on the page and in `runs show`."""

import pickle
from pathlib import Path

import numpy as np
import pytest

from paxos_ray.cli.ui import texts
from paxos_ray.durable.inspection import load_without_code

pd = pytest.importorskip("pandas")


def shown(value):
    return texts.literal(load_without_code(pickle.dumps(value, 5), None))


@pytest.mark.parametrize(
    "index",
    [
        pd.RangeIndex(2, 14, 4),
        pd.Index([5, 1, 7]),
        pd.Index(["a", "b", "c"]),
        pd.Index([1, None, 3], dtype="Int64"),
        pd.CategoricalIndex(["a", "b", "a"]),
        pd.date_range("2026-01-01", periods=3, tz="Europe/Berlin"),
        pd.period_range("2026-01", periods=3, freq="M"),
        pd.interval_range(0, 3),
        pd.MultiIndex.from_product([["a"], [1, 2, 3]]),
    ],
    ids=lambda index: f"{type(index).__name__} {index.dtype}",
)
def test_a_frame_appears_as_its_shape(index):
    frame = pd.DataFrame({"name": "x", "score": 0.5}, index)
    assert shown(frame) == "DataFrame(shape=(3, 2))"
    assert (
        shown([frame.iloc[:0], frame["score"]]) == "[DataFrame(shape=(0, 2)), Series(shape=(3,))]"
    )


def test_an_array_appears_as_its_shape():
    assert shown({"a": np.zeros((50, 3), "f4")}) == "{'a': ndarray(shape=(50, 3), dtype=float32)}"


def test_a_frame_with_an_unknown_pickle_has_no_shape(monkeypatch):
    frame = pd.DataFrame()
    monkeypatch.setattr(pd.DataFrame, "__getstate__", lambda _: {"_mgr": 1, "_typ": "dataframe"})
    assert shown(frame) == "DataFrame(shape=None)"


def test_a_frame_whose_columns_are_named_by_pyarrow_appears_as_its_shape():
    """Pandas 3.1 has pickled it, with pyarrow installed."""
    packed = Path(__file__).with_name("arrow_frame.pickle").read_bytes()
    assert repr(load_without_code(packed, None)) == "DataFrame(shape=(1, 2))"
