"""The digest of a call with large arguments compares their content, and copies no buffer."""

import tracemalloc

import pytest

from paxos_ray.machines.classes.call_digest import call_digest, large_call_digest, quick_digest
from paxos_ray.machines.level import LEVEL
from paxos_ray.machines.operations import is_same_call

numpy = pytest.importorskip("numpy")

pytestmark = pytest.mark.slow

GRID = numpy.arange(1 << 18).reshape(512, 512)


def digest(value):
    return quick_digest("push", ([], {}), (value,), {})


def test_arrays_are_compared_by_type_shape_and_items():
    assert digest(GRID) == digest(numpy.asfortranarray(GRID))
    assert digest(GRID[:, ::2]) == digest(GRID[:, ::2].copy())
    changed = GRID.copy()
    changed[-1, -1] = 0
    kinds = [GRID.view(kind) for kind in ("f8", "M8[s]", "M8[ms]", "i4,i4")]
    others = [changed, GRID.T, GRID.ravel(), GRID.tobytes(), bytearray(GRID), GRID[:9].astype("O")]
    values = [GRID, *kinds, *others]
    assert len(set(map(digest, values))) == len(values)


def test_tensors_are_compared_by_type_shape_and_items():
    tensor = pytest.importorskip("torch").from_numpy(GRID)
    assert digest(tensor.T) == digest(tensor.T.contiguous())
    values = [tensor, tensor.T, tensor + 1, tensor.double(), tensor.bfloat16(), GRID]
    assert len(set(map(digest, values))) == len(values)


def test_an_array_is_not_copied():
    tracemalloc.start()
    try:
        digest({"layer": GRID})
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < GRID.nbytes / 10


def test_a_call_near_the_threshold_matches_both_kinds_of_retry():
    call = "push", ([], {}), (GRID,), {}, LEVEL, False
    near = large_call_digest(*call, has_all_forms=True)
    assert is_same_call(near, call_digest(*call))
    assert is_same_call(near, large_call_digest(*call, has_all_forms=False))
