"""`paxos-ray runs check`, on an island in this process."""

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.cli.refunds import Refund

SOURCE = """
import paxos_ray

print("imported")

class Refund:
    def __init__(self, factor=1):
        pass

    @paxos_ray.workflow
    async def request(self, amount):
        await paxos_ray.step(abs, getattr(self, "amount", amount))
        await paxos_ray.context().receive("approval")

def round_up(refund):
    refund.amount = 30

def count(refund):
    paxos_ray.context().island.counter("migrated").increment()
"""


@pytest.fixture
def check(
    shop: Any, program: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Any]:
    refunds = shop.actors("refunds", Refund, hosts=1)
    refunds["ann"].request.options(run_id="first").start(30)
    refunds[7].request.options(run_id="second").start(25)
    shop.advance(0)
    (tmp_path / "new_refunds.py").write_text(SOURCE)
    (tmp_path / "ending.py").write_text("raise SystemExit(0)")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", sys.path.copy())
    yield lambda *words: program("runs", "check", "shop", "refunds", *words)
    sys.modules.pop("new_refunds", None)


def test_a_class_that_fits_passes(check: Any) -> None:
    ran = check("new_refunds:Refund", -2, "--exact")
    assert ran == (0, "", "imported\n2 open runs: none would pause.\n")


def test_runs_that_would_pause_are_listed(check: Any) -> None:
    words = "new_refunds:Refund", "--migrate", "new_refunds:round_up"
    why = "the journal has the step abs, but the code waits for the step abs, with other arguments"
    why += ": it differs in the argument `x`"
    ran = check(*words)
    assert ran[:2] == (1, f"7\tsecond\trequest\twould pause\t{why}\n")
    assert "2 open runs: 1 would pause.\n`paxos-ray runs pin` lets a run" in ran.err
    ran = check(*words, "--json")
    result = json.loads(ran.out)
    (run,) = result.pop("problems")
    assert (ran.code, run["key"], run["state"], run["error"]) == (1, 7, "paused", why)
    names = {"island": "shop", "group": "refunds"}
    assert result == {**names, "has_passed": False, "checked": 2, "unchecked": [], "calls": []}


def test_calls_that_would_fail_are_listed(check: Any, shop: Any) -> None:
    shop.actors("refunds")[7].request.options(delay_ms=60_000).send(1)
    Path("stricter.py").write_text(SOURCE.replace("self, amount", "self, amount, *, why"))
    ran = check("stricter:Refund")
    assert "7\tmessage\trequest\twould fail\trequest: missing a required" in ran.out
    assert ran.err.endswith("1 stored call would fail.\n")
    (call,) = json.loads(check("stricter:Refund", "--json").out)["calls"]
    assert (call["key"], call["timer"]) == (7, None)
    del sys.modules["stricter"]


def test_runs_that_cannot_be_checked_do_not_pass(check: Any) -> None:
    ran = check("new_refunds:Refund", "--migrate", "new_refunds:count")
    assert (ran.code, ran.out.count("\tnot checked\ta migration changes")) == (1, 2)


def test_an_invalid_class_is_rejected(check: Any) -> None:
    for name in ("Refund", "new_refunds.py:Refund", "new_refunds:Other", "no:Refund", "ending:A"):
        ran = check(name)
        assert (ran.code, ran.out, name in ran.err) == (2, "", True)
    assert check("new_refunds:round_up").code == 4
