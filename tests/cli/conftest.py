"""Fixtures that run `paxos-ray`, and an island for it, in the process of the test."""

import sys
from collections.abc import Callable, Iterator
from functools import cache

import pytest
import typer.main

from paxos_ray import testing
from paxos_ray.cli import cluster, main, secret
from paxos_ray.cli.output.render import only_results
from tests.cli.captured import RunResult, run_captured
from tests.cli.carts import Cart
from tests.durable import outside

# Typer builds all commands anew for each run, which takes a tenth of a second.
typer.main.get_command = cache(typer.main.get_command)


@pytest.fixture
def program(
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    request: pytest.FixtureRequest,
) -> Callable[..., RunResult]:
    """A function that runs `paxos-ray` with the given arguments."""
    # A run sets these for the rest of its process.
    monkeypatch.setattr("paxos_ray.cli.cluster.last_used", None)
    monkeypatch.setattr("paxos_ray.cli.secret._candidates", [])
    if not request.node.get_closest_marker("ray"):  # others may run on this machine
        monkeypatch.setattr("paxos_ray.cli.cluster.local_clusters", dict)

    return lambda *arguments: run_captured(main, arguments, capsys)


@pytest.fixture
def shop(monkeypatch: pytest.MonkeyPatch) -> Iterator[testing.LocalIsland]:
    with testing.island("shop") as island:
        monkeypatch.setattr(cluster, "running", lambda _: only_results(sys.stderr))
        monkeypatch.setattr(secret, "attach", lambda _: island)
        island.actors("carts", Cart, attempts=1)
        yield island
    outside.end_test()
