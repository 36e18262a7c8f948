"""`paxos-ray recover`: the dry run, the confirmation, and the recovery."""

import io
import json
from typing import Any

import pytest

import paxos_ray
from tests.island.majority_loss import await_lost, kill_but

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cluster")]

SOON_S = 90.0


@pytest.fixture
def program_at(program: Any, monkeypatch: pytest.MonkeyPatch) -> Any:
    """A function that runs `paxos-ray` on the cluster that the tests share."""
    monkeypatch.setenv("RAY_ADDRESS", "auto")  # not resolved: this process is already connected
    return program


def test_an_island_is_recovered_after_confirmation(
    program_at: Any, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    island = paxos_ray.launch(name)
    counter = island.counter("ships")
    assert counter.increment.remote(5).result(SOON_S) == 5
    island.settled(timeout_s=SOON_S)

    ran = program_at("recover", name, "--dry-run")
    assert ran.code == 0
    assert "Cannot be recovered: a majority of the parliament is alive" in ran.out
    ran = program_at("recover", name, "--yes", "--abandon-silent")
    assert (ran.code, ran.out) == (4, "")
    assert "so nothing is lost" in ran.err

    (survivor,) = kill_but(island, 1)
    await_lost(counter)
    report = json.loads(program_at("recover", name, "--dry-run", "--json").out)
    assert (report["heir"], report["refused"], report["recovered"]) == (survivor, None, False)
    assert [citizen["how"] for citizen in report["missing"]] == ["dead", "dead"]
    ran = program_at("recover", name)
    assert ran.code == 4, "there is no terminal to ask on"
    assert "May be lost: " in ran.err
    assert "nothing was changed: to accept the possible loss, pass --yes" in ran.err
    assert ran.out == ""

    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))
    monkeypatch.setattr("paxos_ray.cli.commands.recovery.can_ask", lambda: True)
    ran = program_at("recover", name)
    assert ran.code == 4
    assert "Recover the island from these citizens? [y/N]" in ran.err
    assert "paxos-ray: nothing was changed" in ran.err

    ran = program_at("recover", name, "--yes", "--json")
    assert ran.code == 0, ran.err
    assert json.loads(ran.out)["recovered"] is True
    assert program_at("counter", "value", name, "ships")[:2] == (0, "5\n")
    assert len(json.loads(program_at("status", name, "--json").out)["citizens"]) == 3


def test_an_unknown_island_is_not_recovered(program_at: Any, name: str) -> None:
    ran = program_at("recover", name, "--yes")
    assert (ran.code, ran.out) == (4, "")
    assert name in ran.err
