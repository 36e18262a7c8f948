"""Fixtures that run `paxos-ray`, and an island for it, in the process of the test."""

import re
import sys
from collections.abc import Callable, Iterator
from functools import cache
from typing import NamedTuple

import pytest
import typer.main

from paxos_ray import testing
from paxos_ray.cli import cluster, main, secret
from paxos_ray.cli.output.render import only_results
from tests.cli.carts import Cart
from tests.durable import outside


class RunResult(NamedTuple):
    """The exit code and the output of a run."""

    code: int
    out: str
    err: str


# A Ray thread in this process prints messages about workers that earlier tests have killed. They
# can arrive at any time, so they are removed from the captured output.
FROM_RAY = re.compile(r"^\x1b\[\d+m\(raylet[^)]*\)\x1b\[0m .*\n", re.MULTILINE)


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
        monkeypatch.setattr("paxos_ray.cli.local_clusters.clusters", dict)

    def run(*arguments: object) -> RunResult:
        with pytest.raises(SystemExit) as exit:
            main([str(argument) for argument in arguments])
        out, err = capsys.readouterr()
        return RunResult(int(exit.value.code or 0), FROM_RAY.sub("", out), FROM_RAY.sub("", err))

    return run


@pytest.fixture
def shop(monkeypatch: pytest.MonkeyPatch) -> Iterator[testing.LocalIsland]:
    with testing.island("shop") as island:
        monkeypatch.setattr(cluster, "running", lambda _: only_results(sys.stderr))
        monkeypatch.setattr(secret, "attach", lambda _: island)
        island.actors("carts", Cart, attempts=1)
        yield island
    outside.end_test()
