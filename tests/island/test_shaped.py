"""`shaped` means that all voters respond now, even for the calls that wait for it."""

import asyncio
import os
import signal
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from paxos_ray import TimedOut, launch
from paxos_ray.coordinator.membership import membership
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.island.control import Control
from paxos_ray.retry import Deadline
from paxos_ray.wire import calls
from paxos_ray.wire.reports import IslandReport, Progress, confirmed_progress
from paxos_ray.wire.settings import Settings, TargetSize
from tests.coordinator.fake_citizens import Silent
from tests.core.harness import government
from tests.support.soon import SOON_S

GOVERNMENT = government("ab", "c", "d", number=9, acclimated="abcd")
TARGET = TargetSize(1, 4)


def test_a_voter_that_hangs_is_named_and_delays_a_renewal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(membership, "Nodes", lambda *_: None)

    async def run() -> None:
        router = Router("island", Settings())
        router.government = GOVERNMENT
        router.members.update({id: Member(id, Silent()) for id in "abcd"})
        members = membership.Membership(router, TARGET)
        router.members["d"].hung_at = 1.0  # it has no vote
        assert members.shaped
        router.members["c"].hung_at = 1.0
        assert (members.shaped, members.describe()) == (False, ["c is not responding"])
        members.renewal.request("a")
        members._move(list("abcd"))
        assert members._moving is None
        router.close()

    asyncio.run(run())


def control_with(*answering: str) -> Control:
    """A coordinator that has noticed no loss. Each survey gets responses from the next of these
    groups of citizens, and finally always from the last."""
    progress = Progress("r", Settings(), TARGET, True, GOVERNMENT, tuple("abcd"), (), 1)
    groups = list(answering)

    def ask(call: calls.Call[Any], *_: Any, **__: Any) -> Any:
        if call.method == "progress":
            return progress
        ids = groups.pop(0) if len(groups) > 1 else groups[0]
        reports: Any = tuple(SimpleNamespace(id=id, catch_up=None) for id in ids)
        return IslandReport(1, "node", progress, (), 0, 0, 0, reports, ())

    control: Any = Control(SimpleNamespace(island="shop"))  # type: ignore[arg-type]
    control.ask = ask
    return control  # type: ignore[no-any-return]


def test_waiting_for_the_shape_ends_only_when_all_voters_respond() -> None:
    assert control_with("abd", "abc").await_target("scale", TARGET, SOON_S, False) == GOVERNMENT
    with pytest.raises(TimedOut, match="c is not responding"):
        control_with("abd").await_target("scale", TARGET, 0.01, False)


def progress_of_copy(copied_bytes: int, acclimated: str = "abc") -> Progress:
    latest = government("ab", "c", "de", number=9, acclimated=acclimated)
    return Progress("r", Settings(), TARGET, False, latest, (), (), 1, copied_bytes=copied_bytes)


@pytest.mark.parametrize(
    ("copies", "waits"),
    [
        ([(1, "abc"), (2, "abc"), (3, "abc")], True),
        ([(9, "abc"), (1, "abcd"), (2, "abcd")], True),
        ([(1, "abc"), (1, "abc")], False),
        ([(5, "abc"), (0, "abc")], False),
        ([(5, "abc"), (4, "abc")], False),
    ],
    ids=["advances", "next citizen", "stands still", "has failed", "begins again"],
)
def test_no_timeout_interrupts_the_wait_for_a_copy_that_advances(
    copies: list[tuple[int, str]], waits: bool
) -> None:
    control, deadline = control_with("abc"), Deadline(SOON_S)
    answers = [*(progress_of_copy(*copy) for copy in copies), control.ask(calls.progress())]

    def poll(_: int) -> Progress:
        deadline.postpone(-SOON_S)
        return answers.pop(0)

    with nullcontext() if waits else pytest.raises(TimedOut):
        control.await_target("launch", TARGET, SOON_S, False, poll, deadline)


def test_the_status_is_not_shaped_while_a_citizen_catches_up() -> None:
    report = control_with("abcd").ask(calls.survey(False, 0.0))
    report.citizen_reports[2].catch_up = "catches up from the log: 2 MB", 7
    progress = confirmed_progress(report)
    assert (progress.shaped, progress.copied_bytes) == (False, 7)
    assert progress.underway == ("c catches up from the log: 2 MB",)
    assert confirmed_progress(replace(report, progress=progress)) == progress


@pytest.mark.slow
def test_an_island_is_not_shaped_while_a_killed_citizen_has_a_vote(name: str) -> None:
    island = launch(name)
    killed = island.status(timeout_s=SOON_S).leader
    assert killed is not None and killed.pid is not None
    os.kill(killed.pid, signal.SIGKILL)
    island.counter("count").increment(1, timeout_s=SOON_S)
    status = island.status(timeout_s=SOON_S)
    assert not (status.shaped and killed.id in status.government.parliament)
    assert killed.id not in island.scale(3).parliament
