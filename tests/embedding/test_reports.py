import logging
import os
import subprocess
import sys
import threading
import time

import pytest

import paxos_ray
from paxos_ray.citizen import value_store
from paxos_ray.client.event_loop import shared_loop
from paxos_ray.coordinator.maintenance import health_events
from paxos_ray.durable import activity
from paxos_ray.embedding import maintenance, reports
from paxos_ray.island.viewer import recent_samples
from paxos_ray.storage.disk import Disk
from tests.durable import outside
from tests.support.soon import SOON_S, await_status, until

pytestmark = pytest.mark.slow


class Order:
    def __init__(self):
        self.rings = 0

    def hold(self):
        from tests.durable import outside

        outside.hold("turn")

    def ring(self):
        self.rings += 1

    def count(self):
        return self.rings

    def remind(self):
        paxos_ray.context().after(20, self.ring)

    @paxos_ray.workflow
    async def fail(self):
        raise ValueError("sold out")


@pytest.fixture(autouse=True)
def hurried(monkeypatch):
    monkeypatch.setattr(reports, "TICK_S", 0.02)
    monkeypatch.setattr(reports, "_STOP_TIMEOUT_S", SOON_S)  # or a stop may leave out its records
    monkeypatch.setattr(maintenance, "MAX_SWEEP_SHARE", 1.0)
    monkeypatch.setattr(health_events, "ALARM_AFTER_S", 0.0)
    yield
    outside.end_test()


def kinds(island, ignored=("healthy",)):
    return [event.kind for event in island.events() if event.kind not in ignored]


def put_large(island, key):
    island.large_map("models").put(key, os.urandom(3 << 20))


def files_of_values(island):
    return island._running.server.citizen.large_values.store._pieces.ids()


def test_a_healthy_island_says_so(embed):
    island = embed()
    island.actors("orders", Order)["ann"].count()
    status = island.status(digests=True)
    assert (status.health, status.alarms, status.underway) == ("healthy", (), ())
    assert status.health_reason.startswith(f"It is embedded in process {os.getpid()}")
    assert status.shaped and status.leader.digest and status.leader_pid == os.getpid()
    assert status.government == island.government()


def test_a_group_that_has_not_started_is_no_alarm(embed):
    island = embed()
    island.actors("orders", Order)
    island.shutdown()
    status = embed().status()
    assert (status.health, status.alarms) == ("healthy", ())
    assert "'orders' has no hosts yet" in status.underway[0]


def test_the_status_has_the_running_turns(embed):
    island = embed()
    response = island.actors("orders", Order, hosts=1)["ann"].hold.remote()
    outside.wait("turn")
    status = await_status(island, lambda status: status.actors[0].hosts[0].activity)
    assert [turn.method for turn in status.actors[0].hosts[0].activity.turns] == ["hold"]
    outside.release("turn")
    response.result(SOON_S)


def test_a_blocked_event_loop_makes_its_hosts_silent(embed, monkeypatch):
    island = embed()
    island.actors("orders", Order, hosts=1)["ann"].count()
    monkeypatch.setattr(activity, "STALL_S", 0.0)
    monkeypatch.setattr(reports, "_PING_TIMEOUT_S", 0.01)
    shared_loop().call_soon_threadsafe(outside.hold, "loop")
    outside.wait("loop")
    try:
        assert island._running.server.survey(False, 1.0).silent_hosts
    finally:
        outside.release("loop")
    await_status(island, lambda status: not status.alarms)


def test_the_command_in_an_alarm_finds_the_island(embed, tmp_path):
    island = embed()
    with pytest.raises(ValueError, match="sold out"):
        island.actors("orders", Order)["-a"].fail.options(run_id="1").start().result(SOON_S)
    (alarm,) = island.status().alarms
    assert f"`paxos-ray runs show --address {tmp_path}/state -- shop orders -a 1`" in alarm
    until(lambda: "runs_failed" in kinds(island))


def test_events_outlast_a_stop_and_are_not_logged(embed, caplog):
    caplog.set_level(logging.INFO, "paxos_ray")
    island = embed()
    island.actors("orders", Order)
    island.shutdown()
    island = embed()
    assert kinds(island) == ["launched", "actors_deployed", "shutdown", "resumed"]
    assert {event.severity for event in island.events()} == {"info"}
    assert not [text for text in caplog.messages if text.startswith("island shop: The")]


def test_a_start_after_a_crash_is_a_warning(embed, tmp_path):
    program = "import os, sys, paxos_ray; paxos_ray.embed('shop', storage=sys.argv[1]); os._exit(0)"
    subprocess.run([sys.executable, "-c", program, tmp_path / "state"], check=True)
    (resumed,) = [event for event in embed().events() if event.kind == "resumed"]
    assert resumed.severity == "warning" and "did not shut it down" in resumed.text


def test_only_the_latest_restarts_are_kept(embed, monkeypatch):
    monkeypatch.setattr(maintenance, "KEPT_RESTARTS", 2)
    for _ in range(8):
        embed().shutdown()
    found = kinds(embed())
    assert found[0] == "launched" and found[-1] == "resumed" and len(found) <= 1 + 2 * 4


def test_an_alarm_is_recorded_once_and_clears(embed, caplog, monkeypatch):
    monkeypatch.setattr(health_events, "ALARM_OVER_AFTER_S", 3_600.0)
    island = embed(quota_bytes=1 << 20)
    for number in range(9):
        island.map("texts").put(str(number), "x" * 100_000)
    until(lambda: "alarm" in kinds(island))
    assert "the island is nearly full" in caplog.text
    island.shutdown()
    island = embed()
    await_status(island, lambda status: status.health == "degraded")
    island.set_quota(1 << 30)
    monkeypatch.setattr(health_events, "ALARM_OVER_AFTER_S", 0.001)
    until(lambda: "alarm_ended" in kinds(island))
    assert kinds(island).count("alarm") == 1


def test_a_quota_rejects_growth(embed):
    island = embed(quota_bytes=1 << 20)
    texts = island.map("texts")
    with pytest.raises(paxos_ray.IslandFull):
        [texts.put(str(number), "x" * 50_000) for number in range(10_000)]
    assert island.status().full


def test_samples_count_the_writes(embed):
    island = embed()

    def has_sample():
        island.counter("visits").increment()
        return any(each.writes_per_s and each.latency_p50_s for each in recent_samples(island))

    until(has_sample)
    assert recent_samples(island, since=time.time() + 60) == ()


def test_timers_fire_by_the_real_clock(embed):
    order = embed().actors("orders", Order)["ann"]
    order.remind()
    until(order.count)


def test_an_unused_large_value_is_deleted(embed, monkeypatch):
    island = embed()
    put_large(island, "kept")
    put_large(island, "deleted")
    island.large_map("models").delete("deleted")
    assert len(files_of_values(island)) == 2
    monkeypatch.setattr(value_store, "UNUSED_TIMEOUT_S", 0.0)
    until(lambda: len(files_of_values(island)) == 1)
    assert len(island.large_map("models").get("kept")) == 3 << 20


def test_short_programs_leave_only_their_own_unused_values(embed, monkeypatch):
    monkeypatch.setattr(reports, "TICK_S", 3_600.0)
    island = embed()
    put_large(island, "kept")
    for _ in range(4):
        put_large(island, "replaced")
        island.shutdown()
        island = embed()
    assert len(files_of_values(island)) == 3
    assert all(island.large_map("models").get(key) for key in ("kept", "replaced"))


@pytest.mark.may_log("1 large value is lost")
def test_a_lost_large_value_is_reported(embed):
    island = embed()
    put_large(island, "weights")
    island._running.server.citizen.large_values.store._pieces.delete(*files_of_values(island))
    status = await_status(island, lambda status: status.health == "degraded")
    assert "lost 1 large value" in status.health_reason and "weights" in status.underway[0]
    assert kinds(island).count("values_lost") == 1


@pytest.mark.may_log("The disk is full")
def test_writes_wait_while_the_disk_is_full(embed, monkeypatch):
    island, is_full = embed(), threading.Event()
    visits = island.counter("visits")
    visits.increment()
    monkeypatch.setattr(Disk, "_can_write", lambda *_: not is_full.is_set())
    is_full.set()
    until(lambda: "disk" in kinds(island) and island._running.thread.is_disk_full)
    assert visits.value() == 1
    response = visits.increment.remote()
    status = island.status()
    assert status.health == "down" and "more space" in status.health_reason
    assert status.leader.writes == 1
    is_full.clear()
    assert response.result(SOON_S) == 2
    until(lambda: kinds(island).count("disk") == 2)
