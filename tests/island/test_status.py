"""How long `status` and `settled` wait, and what they ask for. Time is simulated."""

from types import SimpleNamespace
from typing import Any

import pytest
import ray
from ray.exceptions import GetTimeoutError

from paxos_ray import Island, TimedOut
from paxos_ray.island import control
from paxos_ray.island import island as module


class Coordinator:
    """Returns each of `applied` in turn as its citizens' positions. Digests take `digest_s`."""

    def __init__(self, *applied: tuple[int | None, ...], digest_s: float = 0.0) -> None:
        self.now = 0.0
        self.digest_s = digest_s
        self.asked: list[bool] = []  # whether with digests
        self.survey = SimpleNamespace(remote=self._survey)
        self._applied = list(applied)

    def _survey(self, digests: bool, limit_s: float) -> Any:
        self.asked.append(digests)
        applied = self._applied.pop(0) if len(self._applied) > 1 else self._applied[0]
        takes_s = self.digest_s if digests else 0.0
        if takes_s > limit_s:
            takes_s, applied = limit_s, (None,) * len(applied)
        takes_s += 0.01

        def get(timeout: float) -> Any:
            self.now += min(takes_s, timeout)
            if takes_s > timeout:
                raise GetTimeoutError
            citizens = tuple(SimpleNamespace(id="a", applied=each) for each in applied)
            return SimpleNamespace(shaped=True, citizens=citizens, release="0.17.0")

        return SimpleNamespace(wait=get)

    def monotonic(self) -> float:
        return self.now

    def sleep(self, pause_s: float) -> None:
        self.now += pause_s


def island(coordinator: Coordinator, monkeypatch: pytest.MonkeyPatch) -> Island:
    monkeypatch.setattr(ray, "is_initialized", lambda: True)
    monkeypatch.setattr(module, "time", coordinator)
    monkeypatch.setattr("paxos_ray.client.blocking.time", coordinator)
    monkeypatch.setattr(control, "time", coordinator)
    monkeypatch.setattr("paxos_ray.retry.real_time", coordinator)
    monkeypatch.setattr("paxos_ray.island.status.status_from_report", lambda _, survey: survey)
    link = SimpleNamespace(query=lambda call: coordinator.survey.remote(*call.arguments))
    client = SimpleNamespace(island="rome", link=link, check=lambda: None)
    return Island("rome", client)  # type: ignore[arg-type]


@pytest.mark.parametrize(("digest_s", "timeout_s"), [(12.0, 30.0), (100.0, 300.0)])
def test_digests_are_requested_once_and_awaited_until_the_timeout(
    digest_s: float, timeout_s: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    coordinator = Coordinator((5, 5, 5), digest_s=digest_s)
    status = island(coordinator, monkeypatch).status(digests=True, timeout_s=timeout_s)
    assert [citizen.applied for citizen in status.citizens] == [5, 5, 5]
    assert coordinator.asked == [True]


def test_digests_are_requested_once_all_citizens_have_applied_the_same(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    coordinator = Coordinator((4, None), (4, 5), (5, 5), (5, 6), (6, 6), digest_s=3.0)
    island(coordinator, monkeypatch).settled()
    assert coordinator.asked == [False, False, False, True, False, True]


def test_a_timeout_of_settled_reports_the_citizens_positions(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    coordinator = Coordinator((4, 5))
    with pytest.raises(TimedOut, match="log up to: a 4, a 5"):
        island(coordinator, monkeypatch).settled(3.0)
    assert not any(coordinator.asked)
