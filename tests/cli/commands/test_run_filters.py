"""The filters of `paxos-ray runs`, and its changes of many runs."""

import gc
import io
import json
import sys
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from typing import Any

import pytest

import paxos_ray
from paxos_ray.cli.commands import run_filters
from paxos_ray.island import bulk
from paxos_ray.machines.actors.runs import search
from tests.cli.refunds import Refund, reaches
from tests.durable import outside

pytestmark = pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError")


class Parent:
    @paxos_ray.workflow
    async def leave(self):
        paxos_ray.context().island.actors("refunds")["ann"].request.start(1)


@pytest.fixture
def refunds(shop: Any) -> Iterator[Any]:
    yield shop.actors("refunds", Refund, hosts=1)
    outside.reset()


@pytest.fixture
def command(refunds: Any, program: Any) -> Any:
    return lambda command, *words, group="refunds": program("runs", command, "shop", group, *words)


@pytest.fixture
def answer_after(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Give the command a user who does something before saying yes."""
    monkeypatch.setattr(run_filters, "can_ask", lambda: True)
    return lambda act: monkeypatch.setattr(run_filters, "confirm", lambda _: act())


def failed(refunds: Any, key: Any, tenant: str = "acme", **options: Any) -> Any:
    outside.faults.add("declined")
    return reaches(refunds[key].grant.options(tenant=tenant, **options).start(1), "failed")


def waiting(refunds: Any, key: Any, tenant: str = "acme") -> Any:
    return reaches(refunds[key].request.options(tenant=tenant).start(1), "waiting")


def test_ls_takes_all_filters_and_keeps_text_harmless(shop, refunds, command, monkeypatch):
    def keys(*words: object) -> list[str]:
        return [line.split("\t")[1] for line in command("ls", *words).out.splitlines()]

    monkeypatch.setattr(search, "MAX_PROBES", 1)
    failed(refunds, 7, "[red]\x1b[2J\t", priority=-1, tags={"order": "a=b", "note": "\n"})
    shop.advance(60_000)
    waiting(refunds, "ann")
    failed(refunds, "bob")
    created = command("ls", "--key", "ann").out.split("\t")[5]
    assert keys("--tenant", "acme") == keys("--since", created) == ["bob", "ann"]
    assert keys("--tenant", "acme", "--state", "failed") == ["bob"]
    assert keys("--method", "grant", "--count", 1) == ["bob"]
    assert keys("--method", "grant", "--after", 3) == keys("--until", created) == ["7"]
    assert keys("--key", 7, "--key-type", "integer", "--since", "earliest") == ["7"]
    assert "--key-type integer" in command("ls", "--key", 7).err
    assert command("ls", "--tag", "order=a=b", "--tag", "note=\n").out.split("\t")[-1] == (
        r"tenant='[red]\x1b[2J\t', priority=-1, tags={'note': '\n', 'order': 'a=b'}" + "\n"
    )
    run = json.loads(command("ls", "--tag", "order=a=b", "--json").out)
    assert (run["priority"], run["tags"]) == (-1, {"note": "\n", "order": "a=b"})


def test_each_command_selects_runs_by_end_time_and_id(shop, refunds, command):
    def done(*words: object) -> int:
        return json.loads(command(*words, "--yes", "--json").out)["done"]

    early = failed(refunds, "ann")
    cancelled = waiting(refunds, "bob")
    shop.advance(60_000)
    outage = waiting(refunds, "cy").status().created.isoformat()
    assert done("cancel", "--id", cancelled.id) == 1
    reaches(cancelled, "cancelled")
    assert json.loads(command("ls", "--ended-since", outage, "--json").out)["id"] == cancelled.id
    assert done("delete", "--ended-since", outage) == 1
    assert done("retry", "--ended-since", outage) == 0
    assert done("retry", "--ended-until", outage, "--id", early.id) == 1


def test_wrong_usage_changes_nothing(refunds, command):
    run = failed(refunds, "ann")
    for words, reason in {
        ("delete",): "either a KEY and an ID, or filters",
        ("delete", "ann"): "either a KEY",
        ("delete", "ann", run.id, "--tenant", "acme"): "either a KEY",
        ("delete", "--tenant", ""): "tenant must have",
        ("delete", "--key", ""): "key must be",
        ("delete", "--until", "yesterday"): "until must be a date or a time",
        ("delete", "--tag", "order"): "NAME=VALUE",
        ("delete", "--tag", "a=1", "--tag", "a=2"): "only one value",
        ("delete", "--tenant", "zeta", "--tenant", "acme"): "--tenant only once",
        ("delete", "--key", "bob", "--key", "ann"): "--key only once",
        ("cancel", "--state", "cancelled"): "needs --children",
        ("delete", "--state", "running"): "cannot be deleted",
        ("retry", "--state", "failed", "--new-keys"): "needs --from-step",
        ("cancel", "--state", "paused"): "needs --force",
    }.items():
        result = command(*words, "--yes")
        assert (result.code, reason in " ".join(result.err.split())) == (2, True), result
    assert run.status().state == "failed"


def test_it_asks_first_and_fails_without_a_terminal(refunds, command, monkeypatch):
    failed(refunds, "ann")
    failed(refunds, "bob")
    refused = command("delete", "--state", "failed")
    assert (refused.code, "2 runs match" in refused.err, "--yes" in refused.err) == (4, True, True)
    assert command("delete", "--tenant", "nobody")[::2] == (0, "0 runs match.\n")
    monkeypatch.setattr(run_filters, "can_ask", lambda: True)
    monkeypatch.setattr(sys, "stdin", io.StringIO("n\ny\n"))
    declined = command("delete", "--state", "failed")
    assert "Delete 2 runs of refunds on the island shop? [y/N]" in declined.err
    assert (declined.code, len(refunds.runs())) == (4, 2)
    assert "Deleted 2 runs." in command("delete", "--state", "failed").err
    assert refunds.runs() == []


def test_retry_reaches_only_the_matching_runs_and_shows_progress(refunds, command, monkeypatch):
    shown: list[str] = []
    monkeypatch.setattr(bulk, "display", lambda *_: nullcontext(shown.append))
    monkeypatch.setattr(bulk, "RUNS_AT_ONCE", 2)
    runs = [failed(refunds, "ann") for _ in range(3)]
    others = failed(refunds, "bob", "zeta"), waiting(refunds, "eve")
    outside.faults.clear()
    result = json.loads(command("retry", "--tenant", "acme", "--yes", "--json").out)
    assert [result[name] for name in ("matched", "done", "changed", "refused")] == [3, 3, 0, []]
    assert shown == ["3 found", "2 of 3", "3 of 3"]
    assert all(reaches(run, "completed") for run in runs)
    assert [run.status().state for run in others] == ["failed", "waiting"]


def test_one_rejected_run_is_listed_and_does_not_stop_the_others(refunds, command):
    first = failed(refunds, "ann")
    other = reaches(refunds["bob"].reserve.options(tenant="acme").start(), "failed")
    outside.faults.clear()
    result = command("retry", "--tenant", "acme", "--from-step", "reserve", "--same-keys", "-y")
    assert (result.code, result.out.split("\t")[:2]) == (4, ["ann", first.id])
    reaches(other, "completed")


def test_runs_that_hold_keys_are_listed_until_the_keys_are_chosen(refunds, command):
    outside.faults.add("declined")
    run = reaches(refunds["bob"].reserve.options(tenant="acme").start(), "failed")
    outside.faults.clear()
    retry = "retry", "--tenant", "acme", "--from-step", "reserve", "-y"
    result = command(*retry)
    assert (result.code, result.out.split("\t")[:2]) == (4, ["bob", run.id])
    assert "--new-keys" in result.out
    assert command(*retry, "--new-keys").code == 0
    reaches(run, "completed")


def test_delete_spares_runs_that_have_changed_or_come_since(refunds, command, answer_after):
    def meanwhile() -> None:
        runs["gone"].delete()
        runs["anew"].delete()
        failed(refunds, "anew", run_id="r")
        failed(refunds, "later")
        runs["failed again"].retry()
        reaches(runs["failed again"], "failed")
        outside.faults.clear()
        runs["completed"].retry()
        reaches(runs["completed"], "completed")

    names = "same", "gone", "anew", "failed again", "completed"
    runs = {name: failed(refunds, name, run_id="r") for name in names}
    answer_after(meanwhile)
    said = command("delete", "--tenant", "acme").err
    assert "Deleted 1 run.\nSkipped 4 runs that had changed" in said
    assert {run.key for run in refunds.runs()} == {"anew", "later", "failed again", "completed"}


@pytest.mark.parametrize("states", [(), ("--state", "queued")])
def test_cancel_spares_a_run_that_no_longer_matches(refunds, command, answer_after, states):
    def meanwhile() -> None:
        ahead.signal("approval", False)
        reaches(begun, "waiting")
        waiting(refunds, "later")

    ahead = waiting(refunds, "ann", "zeta")
    begun, queued = (refunds["ann"].request.options(tenant="acme").start(1) for _ in range(2))
    answer_after(meanwhile)
    result = json.loads(command("cancel", "--tenant", "acme", *states, "--json").out)
    assert (result["done"], result["changed"]) == ((1, 1) if states else (2, 0))
    reaches(queued, "cancelled")
    reaches(begun, "waiting" if states else "cancelled")
    assert refunds.runs(key="later")[0].state == "waiting"


def test_cancel_frees_no_place_for_an_older_run_that_is_queued(shop, refunds, command, monkeypatch):
    def wait_for_hosts(*_: object) -> Any:
        return nullcontext(lambda _: shop.advance(0))

    monkeypatch.setattr(bulk, "display", wait_for_hosts)
    monkeypatch.setattr(bulk, "RUNS_AT_ONCE", 1)
    shop.actors("refunds", max_runs=1).stop_admission()
    queued = refunds["ann"].request.options(tenant="acme").start(1)
    urgent = refunds["bob"].request.options(tenant="acme", priority=-1).start(1)
    shop.advance(0)
    refunds.resume_admission()
    reaches(urgent, "waiting")
    assert "Cancelled 2 runs." in command("cancel", "--tenant", "acme", "--yes").err
    assert reaches(queued, "cancelled").steps() == []


def test_cancel_reaches_the_children_of_finished_runs(shop, refunds, command):
    parent = shop.actors("parents", Parent, hosts=1)["p"].leave.options(tags={"job": "1"}).start()
    (child,) = reaches(parent, "completed").children()
    reaches(child, "waiting")
    words = "--tag", "job=1", "--state", "completed", "--children", "--yes"
    assert "Cancelled 1 run." in command("cancel", *words, group="parents").err
    reaches(child, "cancelled")


def test_an_interrupted_batch_leaves_no_error_unheard(refunds, caplog):
    errors = [ValueError("the island has gone"), SystemExit(143)]

    async def interrupt(_: object) -> None:
        raise errors.pop(0)

    with pytest.raises(SystemExit):
        bulk.Bulk(refunds, 30).apply(
            interrupt, [bulk.Listed("sann", "r", 1, "queued", ())] * 2, "Cancelled"
        )
    gc.collect()
    assert "never retrieved" not in caplog.text
