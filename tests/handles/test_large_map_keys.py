"""Idempotency keys of large maps."""

import inspect
from unittest.mock import create_autospec

import pytest

from paxos_ray import InvalidArgument, LargeMap, testing
from paxos_ray.machines.errors import IdempotencyConflict


def test_a_put_is_applied_once_even_if_the_pickles_differ() -> None:
    with testing.island() as island:
        models, other = island.large_map("models"), island.another_client().large_map("models")
        version = models.put.options(idempotency_key="k")("v1", {"a": 1, "b": 2})
        models.put("v1", "newer")
        assert other.put.options(idempotency_key="k")("v1", {"b": 2, "a": 1}) == version
        with pytest.raises(IdempotencyConflict):
            other.put.options(idempotency_key="k")("v1", {"a": 1, "b": 3})
        with pytest.raises(InvalidArgument, match="session"):
            other.put.options(idempotency_key="e")("v1", 1, ephemeral=True)
        assert models.get("v1") == "newer"


@pytest.mark.parametrize("key", ["k", "k" * 256])
def test_deletions_are_applied_once_and_each_map_has_its_own_keys(key: str) -> None:
    with testing.island() as island:
        first, second = island.large_map("first"), island.large_map("second")
        for _ in range(2):
            first.put("a", 1)
            second.put("a", 1)
            assert first.delete.options(idempotency_key=key)("a") is True
            assert second.clear.options(idempotency_key=key)() == 1
        assert (first.count(), second.count()) == (1, 1)


def test_a_method_with_options_still_looks_like_a_method() -> None:
    create_autospec(LargeMap, instance=True).delete("a")
    with testing.island() as island:
        delete = island.large_map("models").delete
        assert list(inspect.signature(delete).parameters) == ["key", "timeout_s"]
        assert inspect.getdoc(delete) == inspect.getdoc(LargeMap.delete)
