"""What `status`, `launch` and `renew` print about an invented island."""

import json
from contextlib import nullcontext
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

import paxos_ray
from paxos_ray import IslandStatus
from paxos_ray.cli import cluster, secret
from paxos_ray.cli.commands import islands
from paxos_ray.client.progress import display
from paxos_ray.machines.level import FIRST, OLDEST_SERVED
from tests.cli.statuses import HEALTHY


@pytest.fixture
def island(monkeypatch: pytest.MonkeyPatch) -> Mock:
    island = Mock(_client=Mock(island="shop", level=FIRST))
    island.name = "shop"
    island.status.return_value = HEALTHY
    monkeypatch.setattr(cluster, "is_available", lambda _: True)
    monkeypatch.setattr(cluster, "running", lambda _: nullcontext(Mock(address="here:1")))
    monkeypatch.setattr(secret, "attach", lambda _: island)
    monkeypatch.setattr(paxos_ray, "launch", lambda *_, **__: island)
    return island


@pytest.mark.parametrize(
    ("level", "reported", "shown"),
    [
        (OLDEST_SERVED, "healthy", "healthy"),
        (OLDEST_SERVED - 1, "healthy", "degraded"),
        (OLDEST_SERVED - 1, "down", "down"),
    ],
)
def test_status_names_the_upgrade_that_old_citizens_need(
    program: Any, island: Mock, level: int, reported: Any, shown: str
) -> None:
    """`tests/released/test_window.py` has a real old island."""
    find_citizen = island._client.link.citizen
    introduction = Mock(level=level, keeps_level=False, identity=Mock(id="c0"))
    find_citizen.return_value.introduce.remote().wait.return_value = introduction
    island.status.return_value = replace(HEALTHY, health=reported)
    ran = program("status", "shop", "--json")
    printed = json.loads(ran.out)
    assert (ran.code, printed["health"]) == (0, shown)
    assert any("with its own release" in alarm for alarm in printed["alarms"]) == (
        level < OLDEST_SERVED
    )
    find_citizen.assert_called_once_with("c0")  # the silent one would delay the command


def with_host(host: Mock, health: Any) -> IslandStatus:
    return replace(HEALTHY, actors=(Mock(hosts=[host]),), health=health)


@pytest.fixture
def shown(monkeypatch: pytest.MonkeyPatch) -> list[IslandStatus]:
    statuses: list[IslandStatus] = []
    monkeypatch.setattr(islands, "show_status", statuses.append)
    return statuses


def test_launch_does_not_show_the_hosts_of_the_last_launch(
    program: Any, island: Mock, shown: list[IslandStatus], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(islands, "_HOST_CHECK_TIMEOUT_S", 1e9, raising=False)
    inherited = with_host(Mock(pid=7, activity=None), "healthy")
    starting = with_host(Mock(pid=None, activity=None), "degraded")
    island.status.side_effect = [inherited, starting]
    assert program("launch", "shop").code == 0
    assert shown == [starting]


def test_launch_does_not_wait_forever_for_a_silent_host(
    program: Any, island: Mock, shown: list[IslandStatus], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(islands, "_HOST_CHECK_TIMEOUT_S", 0.0, raising=False)
    silent = with_host(Mock(pid=7, activity=None), "healthy")
    island.status.side_effect = [silent]
    assert program("launch", "shop", "--get-if-exists").code == 0
    assert shown == [silent]


def test_renew_shows_its_progress_on_a_pipe(
    program: Any, island: Mock, monkeypatch: pytest.MonkeyPatch
) -> None:
    def renew(timeout_s: float, progress: bool | None = None, **_: object) -> None:
        with display("renewal", progress) as report:
            report("c3 catches up")

    monkeypatch.setattr("rich.console.Console.is_terminal", False)  # despite FORCE_COLOR
    island.renew = renew
    ran = program("renew", "shop", "--json")
    assert (ran.code, ran.err) == (0, "renewal: c3 catches up\n")
    assert json.loads(ran.out)["island"] == "shop"


@pytest.mark.parametrize(
    ("interrupt", "code"), [(KeyboardInterrupt(), 130), (SystemExit(143), 143)], ids=["int", "term"]
)
@pytest.mark.parametrize(
    ("remaining", "advice"),
    [(("c0",), "`paxos-ray renew shop --stop` stops it"), ((), "may be incomplete")],
)
def test_an_interrupted_renewal_says_whether_it_continues(
    program: Any,
    island: Mock,
    monkeypatch: pytest.MonkeyPatch,
    interrupt: BaseException,
    code: int,
    remaining: tuple[str, ...],
    advice: str,
) -> None:
    monkeypatch.setattr("paxos_ray.island.viewer.Viewer.left_to_renew", lambda _: remaining)
    island.renew.side_effect = interrupt
    ran = program("renew", "shop")
    assert ran.code == code and advice in " ".join(ran.err.split())


def test_interrupted_scaling_says_how_to_stop_it(program: Any, island: Mock) -> None:
    island.scale.side_effect = KeyboardInterrupt
    island.status.return_value = replace(HEALTHY, population=5)
    ran = program("scale", "shop", 5)
    assert ran.code == 130 and "`paxos-ray scale shop 2` stops it" in " ".join(ran.err.split())


def test_stopping_a_renewal_does_not_start_one(program: Any, island: Mock) -> None:
    assert "is stopped" in program("renew", "shop", "--stop").err
    assert program("renew", "shop", "--stop", "--keep-level").code == 2
    island.stop_renewal.assert_called_once()
    island.renew.assert_not_called()
