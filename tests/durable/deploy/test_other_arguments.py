"""A process cannot deploy one class twice as if each deployment constructed one actor."""

import sys

import pytest

import paxos_ray
from paxos_ray import AlreadyDeployed


class Tally:
    def __init__(self, stride=1, step=abs):
        self.stride = step(stride)

    def read(self):
        return self.stride


def double(number):
    return 2 * number


@pytest.mark.parametrize(
    "other", [{"args": (3,)}, {}, {"args": (2, double)}, {"kwargs": {"stride": 3}}]
)
def test_other_arguments_are_rejected(island, other):
    tallies = island.actors("tallies", Tally, args=(2,))
    with pytest.raises(AlreadyDeployed, match=r"create\(key"):
        island.actors("tallies", Tally, **other)
    assert (tallies["ann"].read(), tallies.status().version) == (2, 1)
    assert tallies.create("bob", 3).read() == 3


def test_other_groups_and_other_code_can_have_other_arguments(island):
    class Resettable(Tally):
        def reset(self):
            self.stride = 0

    for name, cls, stride in [("a", Tally, 2), ("a", Tally, 2), ("b", Tally, 3)]:
        assert island.actors(name, cls, args=(stride,))["ann"].read() == stride
    assert island.actors("b", Resettable, args=(4,))["bob"].read() == 4
    island.retire("b")
    assert island.actors("b", Resettable, args=(5,))["bob"].read() == 5


def test_downgrade_replaces_the_arguments(island, caplog):
    island.actors("tallies", Tally, args=(2,))
    assert island.actors("tallies", Tally, args=(3,), downgrade=True)["ann"].read() == 3
    assert island.actors("tallies", Tally, args=(3,))["bob"].read() == 3
    assert not caplog.text


def test_a_notebook_replaces_the_arguments(island, monkeypatch, caplog):
    monkeypatch.setattr(sys, "ps1", ">>> ", raising=False)
    monkeypatch.delattr(sys.modules["__main__"], "__file__", raising=False)
    island.actors("tallies", Tally, args=(2,))
    assert island.actors("tallies", Tally, args=(3,))["ann"].read() == 3
    assert "create(key" in caplog.text


def test_an_embedded_island_replaces_the_arguments(tmp_path, request, caplog):
    island = paxos_ray.embed("shop", storage=tmp_path)
    request.addfinalizer(island.shutdown)
    island.actors("tallies", Tally, args=(2,))
    assert island.actors("tallies", Tally, args=(3,))["ann"].read() == 3
    assert "create(key" in caplog.text
