"""Short chaos runs on a real island, with the faults that are available on any cluster."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from paxos_ray import FewCitizens, InvalidArgument, attach, launch
from paxos_ray.chaos import ALL_KINDS, KINDS, Chaos, Plan
from paxos_ray.chaos.schedule import LASTING
from paxos_ray.cli.commands import chaos
from paxos_ray.cli.exit_codes import Exit


@pytest.mark.slow
def test_a_run_with_faults_is_good(
    name: str, cluster: str, tmp_path: Path, program: Callable[..., Any]
) -> None:
    island = launch(name, 3, progress=False)
    island.counter("sold").increment(3)
    arguments = ("--minutes", 0.2, "--faults", "kill,coordinator", "--seed", 5, "--clients", 2)
    where = ("--html", tmp_path / "page.html", "--address", cluster)
    ran = program("chaos", name, *arguments, *where, "--json")
    report = json.loads(ran.out)
    assert report["good"], [check for check in report["checks"] if not check["good"]]
    assert ran.code == Exit.OK
    assert "seed 5" in ran.err
    assert {"kill", "coordinator"} == {f["kind"] for f in report["faults"] if not f["left_out"]}
    assert report["answered"] > 0
    assert {"transfers once", "steps once"} <= {check["name"] for check in report["checks"]}
    assert set(report["calls"]) <= {"increment", "value", "compare_and_set"}
    assert report["pauses"]["kill"]["worst_ms"] > 0
    assert "Nothing" not in (tmp_path / "page.html").read_text()
    assert island.objects() == {"sold": "counter"}, "the objects of the run are deleted"
    assert island.status().population == 3


@pytest.mark.slow
def test_chaos_clients_use_the_secret_of_the_island(
    name: str, cluster: str, tmp_path: Path, program: Callable[..., Any]
) -> None:
    (tmp_path / "secret").write_text("correct horse battery staple\n")
    with_secret = ("--secret-file", tmp_path / "secret")
    island = launch(name, 3, secret="correct horse battery staple", progress=False)
    arguments = ("--minutes", 0.1, "--faults", "coordinator", "--seed", 5, "--clients", 1)
    ran = program(*with_secret, "chaos", name, *arguments, "--address", cluster, "--json")
    assert ran.code == Exit.OK, ran.err
    assert json.loads(ran.out)["answered"] > 0
    assert island.objects() == {}


@pytest.mark.slow
def test_a_run_in_which_a_fault_never_took_place_is_bad(name: str) -> None:
    """The only citizen of an island is never killed. So the fault was not tried, which fails the
    run."""
    with pytest.warns(FewCitizens):
        island = launch(name, 1, progress=False)
    plan = Plan(("kill",), 3.0, seed=1, clients=1, extra_s=0.0)
    findings = Chaos(island, plan, lambda message: None).run()
    assert not findings.good
    assert [check.name for check in findings.checks if not check.good] == ["all tried"]
    assert not any(event.happened for event in findings.events)


@pytest.mark.slow
def test_unavailable_faults_are_rejected_before_anything_is_done(
    name: str, cluster: str, program: Callable[..., Any]
) -> None:
    launch(name, 3, progress=False)
    ran = program("chaos", name, "--faults", "kill,partition,rpc", "--address", cluster)
    assert ran.code == Exit.REFUSED
    assert "partition: it needs a program" in ran.err
    assert "RAY_testing_rpc_failure" in ran.err
    assert attach(name).objects() == {}


@pytest.mark.parametrize(
    "wrong",
    [
        {"kinds": ()},
        {"kinds": ("flood",)},
        {"kinds": ("kill", "kill")},
        {"seconds": 0.0},
        {"clients": 0},
        {"rate": -1.0},
        {"seconds": float("nan")},
    ],
)
def test_bad_plans(wrong: dict[str, Any]) -> None:
    island: Any = None  # it is never used
    with pytest.raises(InvalidArgument):
        Chaos(island, Plan(**wrong), print)


def test_the_schedule_can_be_printed_without_a_run(program: Callable[..., Any]) -> None:
    ran = program("chaos", "shop", "--schedule", "--seed", 3, "--faults", "all", "--minutes", 1)
    assert ran.code == Exit.OK
    assert ran.out.startswith("1: ")
    again = program("chaos", "shop", "--schedule", "--seed", 3, "--faults", "all", "--minutes", 1)
    assert again.out == ran.out
    assert program("chaos", "shop", "--schedule", "--faults", "flood").code == Exit.USAGE


def test_the_command_names_all_faults(program: Callable[..., Any]) -> None:
    page = " ".join(program("chaos", "--help").out.replace("│", " ").split())
    assert ", ".join(ALL_KINDS) in page.replace("- ", "-")  # lines break at hyphens
    assert chaos._DEFAULT_FAULTS.split(",") == [
        kind
        for kind in KINDS
        if kind not in LASTING and kind not in ("partition", "oneway", "node")
    ]


def test_a_run_that_is_interrupted_leaves_no_empty_page(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    new, old = tmp_path / "new.html", tmp_path / "old.html"
    old.write_text("findings")
    for page in (new, old):
        with pytest.raises(KeyboardInterrupt), chaos._writable(page):
            raise KeyboardInterrupt
        assert "no results" in capsys.readouterr().err
    assert (new.exists(), old.read_text()) == (False, "findings")


def test_an_unwritable_page_is_reported_before_anything_is_done(
    program: Callable[..., Any], tmp_path: Path
) -> None:
    ran = program("chaos", "shop", "--html", tmp_path / "none" / "page.html")
    assert ran.code == Exit.USAGE
    assert "No such file" in ran.err
