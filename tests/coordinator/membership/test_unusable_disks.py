"""Citizens leave and avoid a full or unwritable disk, and its alarm lasts. Runs without Ray."""

import asyncio
from collections.abc import Callable, Coroutine
from types import SimpleNamespace
from typing import Any

import pytest
from ray.exceptions import ActorDiedError, ActorUnavailableError, RayError, RayTaskError

from paxos_ray.coordinator import survey as survey_module
from paxos_ray.coordinator.health import alarms_in
from paxos_ray.coordinator.membership import disks, joining
from paxos_ray.coordinator.membership.membership import Membership
from paxos_ray.coordinator.membership.relay_placement import find_successor
from paxos_ray.coordinator.relaying.members import Member
from paxos_ray.coordinator.relaying.router import Router
from paxos_ray.storage.disk_space import DiskState
from paxos_ray.wire.events import Alarm, disk_alarm_name
from paxos_ray.wire.reports import CitizenReport, InstallProgress, Node
from paxos_ray.wire.settings import Settings, TargetSize
from tests.coordinator.fake_citizens import INTRODUCTION, FakeKill, Silent
from tests.coordinator.reports import report
from tests.core.harness import government

MB = 10**6
FILE_BYTES = 30 * MB  # too small for a check while all is well
EMPTY = DiskState(1000 * MB, 900 * MB)
IN_RESERVE = DiskState(1000 * MB, 50 * MB)
FULL = DiskState(1000 * MB, 0)
READ_ONLY = EMPTY._replace(problem="the filesystem is read-only")


def start_failure(node: str) -> ActorDiedError:
    traceback = "Traceback (…):\npaxos_ray.StorageError: /data/x.citizen: database or disk is full"
    return ActorDiedError(RayTaskError("__init__", traceback, OSError(), "ray::Citizen", 7, node))


class Scene:
    """A real `Membership` on node A, whose citizens "a", "b" and "c" are on nodes A, B and C."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, nodes: str) -> None:
        self.states: dict[str, DiskState | Exception | None] = dict.fromkeys(nodes, EMPTY)
        """What a probe of each node finds. It hangs if that is None."""
        self.probed: list[str] = []
        self.launched: list[str] = []
        self.router = Router("island", Settings(storage="/data"))
        self.router.government = government("ab", "c")
        self.membership = Membership(self.router, TargetSize(1, 3))
        self.membership.nodes.update([Node(id, id, "", 1.0) for id in nodes])
        for id in "abc":
            self.add(id, id.upper())
        monkeypatch.setattr(self.membership.joining, "launch", self._launch)
        monkeypatch.setattr(self.membership, "_remove", lambda _: asyncio.sleep(0))
        monkeypatch.setattr(disks, "read_disk", self._read_disk)
        monkeypatch.setattr(survey_module, "report_of", self._report_of)

    def add(self, id: str, node: str) -> Member:
        member = self.router.members[id] = Member(id, Silent(), node=node)
        member.introduction = INTRODUCTION._replace(node=node)
        return member

    def crash(self, id: str) -> None:
        """Let a citizen die because it cannot restart from its file."""
        self.router.failure_handler.on_death(self.router.members[id], start_failure(id.upper()))

    async def alarms(self) -> list[Alarm]:
        """Run a periodic survey and its probes, and return the alarms of the next survey."""
        hosts: Any = SimpleNamespace(
            environments=SimpleNamespace(lost={}),
            shortages=SimpleNamespace(blocked={}),
            activity={},
            silent_hosts=dict,
            starting_groups=tuple,
        )
        arguments = self.router, self.membership, hosts, False, 1.0
        self.membership.on_report(await survey_module.survey(*arguments))
        await asyncio.sleep(0)
        return alarms_in("island", await survey_module.survey(*arguments))

    async def disk_alarms(self) -> list[str]:
        return [alarm.text for alarm in await self.alarms() if alarm.kind == "disk_low"]

    async def reconcile(self) -> None:
        await self.alarms()
        for _ in range(2):  # the first attempt may cancel a move
            await self.membership._reconcile()

    async def _launch(self, node: str) -> bool:
        self.membership.joining.pending[f"new{len(self.launched)}"] = "is being launched"
        self.launched.append(node)
        return True

    async def _read_disk(self, node: str, *_: object) -> DiskState:
        self.probed.append(node)
        state = self.states[node]
        if isinstance(state, Exception):
            raise state
        return state or await asyncio.Future()

    async def _report_of(self, _: Router, member: Member, *__: object) -> CitizenReport:
        state = self.states[member.node]
        assert isinstance(state, DiskState)
        (citizen,) = report("a", node=member.node, storage_bytes=FILE_BYTES).citizen_reports
        total, free, why = state
        fields: Any = {"disk_bytes": total, "free_disk_bytes": free, "disk_problem": why}
        return citizen._replace(id=member.id, address=member.node, **fields)


Play = Callable[[Scene], Coroutine[Any, Any, None]]


@pytest.fixture
def play(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Run a coroutine function with a scene, which by default has the spare node D."""
    monkeypatch.setattr("paxos_ray.coordinator.membership.membership._REPLACE_DELAY_S", 0.0)
    monkeypatch.setattr(disks, "PROBE_INTERVAL_S", 0.0)
    monkeypatch.setattr("ray.get_runtime_context", lambda: SimpleNamespace(get_node_id=lambda: "A"))
    monkeypatch.setattr("ray.is_initialized", lambda: True)

    async def run(test: Play, nodes: str) -> None:
        scene = Scene(monkeypatch, nodes)
        await test(scene)
        scene.router.close()

    return lambda test, nodes="ABCD": asyncio.run(run(test, nodes))


@pytest.mark.parametrize("state", [FULL, READ_ONLY])
@pytest.mark.parametrize(("nodes", "allowed"), [("ABCD", "D"), ("ABC", "BC")])
def test_a_dead_citizen_is_not_replaced_on_its_unusable_disk(play, state, nodes, allowed):
    async def test(scene: Scene) -> None:
        await scene.reconcile()
        scene.states["A"] = state
        scene.crash("a")
        await scene.membership._reconcile()
        assert len(scene.launched) == 1 and scene.launched[0] in allowed

    play(test, nodes)


def test_a_damaged_file_is_not_blamed_on_the_disk(play):
    async def test(scene: Scene) -> None:
        scene.crash("a")
        await scene.reconcile()
        assert scene.launched == ["A"]
        assert [alarm.kind for alarm in await scene.alarms()] == ["file_unusable"]

    play(test)


def test_a_replacement_waits_while_all_disks_are_full(play):
    async def test(scene: Scene) -> None:
        scene.states = dict.fromkeys("ABCD", IN_RESERVE)
        scene.crash("a")
        await scene.reconcile()
        assert not scene.launched
        assert "no disk has enough space" in scene.membership.describe()[-1]
        scene.states["A"] = EMPTY
        await scene.reconcile()
        assert scene.launched == ["A"]

    play(test)


def test_the_alarm_outlasts_the_citizen_until_the_disk_has_space_for_another(play):
    async def test(scene: Scene) -> None:
        scene.states["A"] = FULL
        (alarm,) = await scene.disk_alarms()
        assert "node at A is full: only 0 bytes of 1.0 GB is free in /data" in alarm
        scene.crash("a")
        scene.states["A"] = RayError("no worker can start")
        assert len(await scene.disk_alarms()) == 1
        scene.states["A"] = EMPTY._replace(free_bytes=229 * MB)
        (alarm,) = await scene.disk_alarms()
        assert "nearly full" in alarm and "until 230.0 MB is free" in alarm
        scene.states["A"] = EMPTY._replace(free_bytes=230 * MB)
        assert not await scene.alarms()

    play(test)


def test_a_citizen_s_last_turn_raises_the_alarm_if_no_probe_can_run(play):
    async def test(scene: Scene) -> None:
        scene.states["A"] = RayError("the worker died")
        scene.router.members["a"].disk_full = scene.router.members["a"].dead = True
        await scene.reconcile()
        assert scene.launched == ["D"]
        assert len(await scene.disk_alarms()) == 1
        scene.states["A"] = EMPTY
        await scene.reconcile()
        assert not await scene.disk_alarms()

    play(test)


def test_a_node_on_which_every_process_crashes_is_avoided(play, monkeypatch):
    async def introduce(*_: object) -> None:
        raise ActorUnavailableError("Socket closed", None)

    async def test(scene: Scene) -> None:
        await scene.reconcile()
        scene.states["A"] = RayError("the worker died")
        scene.router.members["a"].dead = True
        await scene.reconcile()
        assert scene.launched == ["A"]
        handle: Any = Silent()
        handle.introduce = SimpleNamespace(remote=introduce)
        joining = scene.membership.joining
        await joining._await_launch(Member("new0", handle, node="A", dead=True))
        assert "on the node at A" in joining.errors[0] and "disks" in joining.errors[0]
        joining.pending.clear()
        joining.paused_until = 0.0
        await scene.reconcile()
        assert scene.launched == ["A", "D"]

    FakeKill(monkeypatch)
    play(test)


def test_the_alarm_ends_when_its_node_leaves(play):
    async def test(scene: Scene) -> None:
        scene.states["A"] = READ_ONLY
        scene.crash("a")
        (alarm,) = await scene.disk_alarms()
        assert "cannot be written in /data: the filesystem is read-only" in alarm
        scene.membership.nodes.update([Node(id, id, "", 1.0) for id in "BCD"])
        assert not await scene.disk_alarms()
        assert not scene.membership.disks.alarmed

    play(test)


@pytest.mark.parametrize(
    ("kinds", "probed"), [([], []), (["alarm"], ["D"]), (["alarm", "alarm_ended"], [])]
)
def test_a_new_coordinator_probes_only_the_disks_with_an_active_alarm(play, kinds, probed):
    async def test(scene: Scene) -> None:
        scene.states["D"] = FULL
        for kind in kinds:
            scene.router.events.record(kind, "info", kind, subject=disk_alarm_name("D"))
        assert len(await scene.disk_alarms()) == len(probed)
        assert scene.probed == probed

    play(test)


def test_a_new_coordinator_keeps_an_alarm_until_the_disk_has_space_for_a_citizen(play):
    async def test(scene: Scene) -> None:
        scene.router.events.record("alarm", "warning", "full", subject=disk_alarm_name("D"))
        scene.states["D"] = EMPTY._replace(free_bytes=229 * MB)  # its citizen's files were deleted
        assert len(await scene.disk_alarms()) == 1
        scene.states["D"] = EMPTY._replace(free_bytes=230 * MB)
        for _ in range(2):  # the end of the alarm has not been recorded yet
            assert not await scene.disk_alarms()

    play(test)


def test_a_hung_disk_gets_one_probe_and_blocks_no_launch(play, monkeypatch):
    async def test(scene: Scene) -> None:
        scene.states["A"] = None
        scene.crash("a")
        await scene.reconcile()
        assert scene.launched and scene.probed == ["A"]

    monkeypatch.setattr(disks, "PROBE_WAIT_S", 0.001)
    play(test)


@pytest.mark.parametrize(
    ("states", "launched"),
    [
        ({"A": FULL}, ["D"]),
        ({"C": READ_ONLY}, ["D"]),
        ({"A": IN_RESERVE, "B": IN_RESERVE}, ["D"]),
        ({"A": FULL, "B": FULL}, []),  # the move's entries would stop the majority
        ({"A": FULL, "D": FULL}, []),  # sharing a node would give it a majority
        ({"A": FULL, "D": EMPTY._replace(free_bytes=129 * MB)}, []),
        ({"A": EMPTY._replace(free_bytes=100 * MB)}, []),
    ],
)
def test_a_live_citizen_leaves_an_unusable_disk_only_for_a_spare_node(play, states, launched):
    async def test(scene: Scene) -> None:
        scene.states |= states
        await scene.reconcile()
        assert scene.launched == launched
        assert scene.membership._moving in ([id.lower() for id in states] if launched else [None])

    play(test)


def test_the_surplus_citizen_is_the_one_on_the_full_disk(play):
    """The coordinator restarted during the move."""

    async def test(scene: Scene) -> None:
        scene.states["A"] = IN_RESERVE
        scene.add("d", "D")
        scene.router.government = government("ab", "c", "d")
        await scene.reconcile()
        assert list(scene.membership._leaving) == ["a"]

    play(test)


def test_a_citizen_with_a_full_disk_is_not_made_the_leader(play):
    async def test(scene: Scene) -> None:
        scene.router.government = government("bc", "a")
        member = scene.router.members["a"]
        assert find_successor(scene.router, scene.membership) is member
        member.disk_full = True
        assert find_successor(scene.router, scene.membership) is None

    play(test)


def test_a_newcomer_s_error_names_its_disk(play, monkeypatch):
    async def introduce(*_: object) -> None:
        raise start_failure("D")

    async def test(scene: Scene) -> None:
        scene.states["D"] = FULL
        handle: Any = Silent()
        handle.introduce = SimpleNamespace(remote=introduce)
        await scene.membership.joining._await_launch(Member("d", handle, node="D"))
        assert scene.membership.joining.errors == [
            "d could not be started on the node at D: /data/x.citizen: database or disk is full"
        ]
        assert len(await scene.disk_alarms()) == 1

    FakeKill(monkeypatch)
    play(test)


def test_a_newcomer_without_space_for_the_state_leaves_the_government(play, monkeypatch):
    async def failing(*_: object) -> InstallProgress:
        return InstallProgress("", joining.MAX_INSTALL_FAILURES, "the disk is full")

    async def test(scene: Scene) -> None:
        scene.states["D"] = IN_RESERVE
        scene.router.government = government("ab", "c", "d", acclimated="abc")
        await scene.membership.joining._await_state(scene.add("d", "D"))
        del scene.membership.joining.pending["d"]
        await scene.reconcile()
        assert list(scene.membership._leaving) == ["d"]
        assert len(await scene.disk_alarms()) == 1

    FakeKill(monkeypatch)
    monkeypatch.setattr(joining.Joining, "_install_progress", failing)
    play(test)


def test_a_large_file_is_searched_for_again_once_its_disk_has_recovered(play, monkeypatch):
    searches = []

    async def restart(_: object) -> None:
        searches.append(None)

    async def test(scene: Scene) -> None:
        restarts = scene.membership._restarts
        monkeypatch.setattr(restarts, "restart", restart)
        scene.crash("a")
        for state, searched in (FULL, 1), (FULL, 1), (EMPTY, 2), (EMPTY, 2):
            scene.states["A"] = state
            await scene.alarms()
            await restarts.restart_if_large(scene.router.government, 10**10)
            assert len(searches) == searched

    play(test)


@pytest.mark.may_log("The disks are full")
def test_writes_stay_paused_while_a_voter_restarts_on_its_full_disk(play):
    async def test(scene: Scene) -> None:
        router = scene.router
        router.members["a"].disk_full = router.members["b"].dead = True
        router.on_restarted(Member("a", Silent()))
        router._check_disks()
        assert router.queue.pause_reason

    play(test)
