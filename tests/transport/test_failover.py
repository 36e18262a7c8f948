"""Which relay a client calls, with a simulated clock."""

import threading
import uuid
from concurrent.futures import Future
from itertools import pairwise
from typing import Any

import pytest
import ray

from paxos_ray.transport import failover, ray_calls
from paxos_ray.transport.failover import CHECK_AFTER_S, CHECK_TIMEOUT_S, DEPUTY_TIMEOUT_S, Failover
from paxos_ray.transport.peer import Peer
from paxos_ray.transport.ray_internals import without_auto_init
from paxos_ray.wire.errors import RayNotInitialised
from paxos_ray.wire.settings import DEPUTY, SECOND_DEPUTY
from paxos_ray.wire.signing import NO_SECRET


class FakeRelay:
    """The handle of a relay, which responds only while `answers` is true."""

    def __init__(self) -> None:
        self._actor_id = uuid.uuid4().bytes
        self.answers = True
        self.alive = self.known = self
        self.line = None
        self.asked: list[Future[int]] = []

    def remote(self, *_: object) -> FakeRelay:
        return self

    credentials = NO_SECRET

    def future(self) -> Future[int]:
        future: Future[int] = Future()
        if self.answers:
            future.set_result(1)
        self.asked.append(future)
        return future


class Scene:
    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 100.0
        self.coordinator, self.deputy = FakeRelay(), FakeRelay()
        monkeypatch.setattr(failover.time, "monotonic", lambda: self.now)
        monkeypatch.setattr(failover.ray, "is_initialized", lambda: True)
        monkeypatch.setattr(failover.ray, "get_actor", self.get_actor)
        self.second: FakeRelay | None = None
        self.named = self.coordinator  # the actor with the coordinator's name
        self.failover = Failover("island", self.coordinator)

    def choose_relay(self, silent_s: float, lost: bool = False) -> bool:
        """Call `Failover.choose_relay` 0.1 s later, and wait for any lookup of the deputy that it
        starts. Returns whether calls in progress must be repeated."""
        self.now += 0.1
        repeat = self.failover.choose_relay(silent_s, lost)
        if self.failover._lookup_thread is not None:
            self.failover._lookup_thread.join()
        return repeat

    def get_actor(self, name: str, namespace: str) -> FakeRelay:
        found = {DEPUTY: self.deputy, SECOND_DEPUTY: self.second}.get(name, self.named)
        if found is None:
            raise ValueError(name)
        return found

    @property
    def relay(self) -> Any:
        found = self.failover.relay
        return found.actor if isinstance(found, Peer) else found

    def lose_the_coordinator(self) -> None:
        self.coordinator.answers, began = False, self.now
        while not self.choose_relay(CHECK_AFTER_S):
            assert self.now < began + 2 * (CHECK_AFTER_S + CHECK_TIMEOUT_S)


@pytest.fixture
def scene(monkeypatch: pytest.MonkeyPatch) -> Scene:
    return Scene(monkeypatch)


def test_a_client_that_gets_responses_keeps_its_relay(scene: Scene) -> None:
    assert not scene.choose_relay(0.0)
    assert not scene.choose_relay(CHECK_AFTER_S), "it is there, and only slow"
    assert not scene.choose_relay(10 * CHECK_AFTER_S)
    assert scene.relay is scene.coordinator


def test_a_client_without_responses_switches_to_the_deputy(scene: Scene) -> None:
    scene.lose_the_coordinator()
    assert scene.relay is scene.deputy


def test_a_client_does_not_switch_to_the_deputy_of_another_island(scene: Scene) -> None:
    scene.named = FakeRelay()
    assert not scene.choose_relay(0.0)
    assert not scene.choose_relay(0.0, lost=True)
    assert scene.relay is scene.coordinator


def test_a_client_returns_to_the_coordinator_when_that_is_back(scene: Scene) -> None:
    scene.lose_the_coordinator()
    assert not scene.choose_relay(0.0)
    scene.coordinator.answers = True
    while not scene.choose_relay(0.0):  # the deputy may never answer the calls that it has
        assert scene.relay is scene.deputy
        assert scene.now < 110.0, "earlier checks are not waited for"
    assert scene.relay is scene.coordinator


def test_a_client_tries_both_deputies_in_turn(scene: Scene) -> None:
    scene.second = FakeRelay()
    scene.lose_the_coordinator()
    for expected in (scene.second, scene.coordinator):
        assert scene.choose_relay(DEPUTY_TIMEOUT_S)
        assert scene.relay is expected


def test_a_client_follows_a_deputy_that_was_replaced_on_a_silent_node(scene: Scene) -> None:
    scene.lose_the_coordinator()
    scene.deputy = FakeRelay()
    while not scene.choose_relay(0.0):
        assert scene.now < 110.0
    assert scene.relay is scene.deputy


def test_an_outage_does_not_slow_down_the_next_failover(scene: Scene) -> None:
    scene.coordinator.answers = False
    for _ in range(6):  # neither relay responds, so the timeouts grow
        assert scene.choose_relay(0.0, lost=True) or scene.choose_relay(0.0, lost=True)
        assert scene.choose_relay(1_000.0)
    for _ in range(int(10 * failover.CALM_S) + 1):
        scene.choose_relay(0.0)
    scene.lose_the_coordinator()


def test_a_client_returns_to_the_coordinator_if_the_deputy_does_not_respond(scene: Scene) -> None:
    scene.lose_the_coordinator()
    assert not scene.choose_relay(DEPUTY_TIMEOUT_S - 0.1)
    assert scene.choose_relay(DEPUTY_TIMEOUT_S), "all is asked again"
    assert scene.relay is scene.coordinator
    scene.lose_the_coordinator()
    assert scene.relay is scene.deputy


def test_a_client_switches_immediately_if_ray_reports_a_lost_relay(scene: Scene) -> None:
    assert not scene.choose_relay(0.0), "this looks up the deputy"
    assert scene.choose_relay(0.0, lost=True)
    assert scene.relay is scene.deputy
    assert scene.choose_relay(0.0, lost=True)
    assert scene.relay is scene.coordinator


def test_the_deputy_is_found_before_ray_s_control_service_fails(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert not scene.choose_relay(0.0)
    assert scene.deputy.asked, "it was called, so that this process knows where it is"
    monkeypatch.setattr(failover.ray, "get_actor", None)
    assert scene.choose_relay(0.0, lost=True)
    assert scene.relay is scene.deputy


def test_lookups_of_a_missing_deputy_start_quickly_and_back_off(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    times: list[float] = []
    monkeypatch.setattr(scene.failover, "_find_deputy", lambda: times.append(scene.now))
    for _ in range(170):
        scene.choose_relay(0.0)
    intervals_s = [later - earlier for earlier, later in pairwise(times)]
    assert intervals_s == pytest.approx([0.25] * 40 + [2.0] * 2, abs=0.11)


def test_a_client_does_not_wait_while_ray_looks_for_the_deputy(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A client that cannot reach the control service still calls its coordinator."""
    asked: list[threading.Thread] = []
    begun, replies = threading.Event(), threading.Event()

    def get_actor(name: str, namespace: str) -> FakeRelay:
        if name == DEPUTY:
            asked.append(threading.current_thread())
            begun.set()
            replies.wait()
        return scene.get_actor(name, namespace)

    monkeypatch.setattr(failover.ray, "get_actor", get_actor)
    assert not scene.failover.choose_relay(0.0, lost=True)
    assert not scene.failover.choose_relay(0.0, lost=True)
    assert scene.relay is scene.coordinator
    begun.wait()
    (finding,) = asked
    replies.set()
    finding.join()
    assert scene.choose_relay(0.0, lost=True)
    assert scene.relay is scene.deputy


def test_the_deputy_is_not_looked_for_without_ray(
    scene: Scene, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    """Otherwise Ray would start a cluster of its own."""
    asked: list[object] = []
    monkeypatch.setattr(failover.ray, "is_initialized", lambda: False)
    monkeypatch.setattr(failover.ray, "get_actor", lambda *_, **__: asked.append(1))
    assert not scene.choose_relay(0.0, lost=True)
    assert scene.failover._lookup_thread is not None
    assert not asked
    assert scene.relay is scene.coordinator
    assert capfd.readouterr().err == ""


def test_a_relay_is_not_called_without_ray(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    scene.failover.coordinator = Peer(scene.coordinator, NO_SECRET)
    monkeypatch.setattr(failover.ray, "is_initialized", lambda: False)
    assert not scene.choose_relay(CHECK_AFTER_S)
    assert not scene.coordinator.asked


def test_the_automatic_start_of_ray_is_bypassed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Ray may be shut down between two calls of `ray.is_initialized`."""
    for function in (ray.get_actor, ray.util.list_named_actors, ray.get, ray.kill):
        assert function.__code__.co_name == "auto_init_wrapper", "or else Ray has changed"
        assert without_auto_init(function) is function.__wrapped__
    connected = [True, False]
    monkeypatch.setattr(ray, "is_initialized", lambda: connected.pop(0))
    with pytest.raises(RayNotInitialised):
        ray_calls.call_ray(dict.__getitem__, {}, "missing")


def test_slow_relays_get_more_time_but_a_lost_one_is_left_immediately(scene: Scene) -> None:
    scene.coordinator.answers = False
    silent_s = 0.0
    while silent_s < 5 * DEPUTY_TIMEOUT_S:  # the time of each answer
        silent_s = 0.0 if scene.choose_relay(silent_s) else silent_s + 0.1
        assert scene.now < 200.0, "each call is given up"
    for _ in range(2):
        assert scene.choose_relay(0.0, lost=True)
