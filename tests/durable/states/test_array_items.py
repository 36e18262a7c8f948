"""Items with NumPy's numbers take a fast path, which writes what the general one would."""

import pytest

from paxos_ray.durable.states.item_pickling import ArrayItemPickler
from paxos_ray.machines.user_code.by_value import pack

np = pytest.importorskip("numpy")


def test_the_fast_path_writes_the_same_pickles():
    grid = np.arange(12.0).reshape(3, 4)
    fast = ArrayItemPickler(lambda _: None)
    for item in (1, np.float32(2), grid, grid[::2], grid.T, (grid, {"done": np.True_}, grid), "a"):
        assert fast.pack(item) == pack(item)


def test_other_items_take_the_general_path():
    class Reward(np.float64):
        pass

    fast = ArrayItemPickler(lambda _: None)
    others = np.array([None]), np.ma.array([1]), Reward(1), [np.zeros(99_999), lambda: 1], np.sum
    assert [fast.pack(item) for item in others] == [None] * len(others)
    assert fast.pack([1]) == pack([1]), "nothing is left of the attempts"
    assert ArrayItemPickler(lambda array: (list, ())).pack(np.zeros(1)) is None
