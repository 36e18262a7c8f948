"""A worker's actors attach to its own gateway or folder, as in a module shared with web servers."""

import os
import shutil
import signal

import pytest

import paxos_ray
from paxos_ray import InvalidArgument
from tests.durable import outside
from tests.durable.runs import reaches
from tests.gateway.own_island import Desk, check_cycle, check_send, check_undo, place_of, shop
from tests.released.installed import SERVED, unpacked
from tests.remote_clients.shop import Shop
from tests.support.gateways import disconnect
from tests.support.logged_errors import python_path
from tests.support.soon import SOON_S, until

pytestmark = pytest.mark.slow

PROXY = "paxos_ray.remote_clients.gateway_proxy"


@pytest.fixture
def start_worker(tmp_path):
    """Embed the island in this process, after stopping the previous one."""
    islands = []

    def start(folder="state"):
        if islands:
            islands[-1].shutdown()
        islands.append(paxos_ray.embed("shop", storage=tmp_path / folder, storage_sync=False))
        return islands[-1].actors("desks", Desk)

    yield start
    islands[-1].shutdown()


@pytest.fixture
def desks(start_worker):
    return start_worker()


@pytest.fixture
def gateway(desks, gateways, tmp_path):
    return gateways.start("--address", tmp_path / "state")


@pytest.fixture(params=["gateway", "folder"])
def place(request, tmp_path):
    if request.param == "folder":
        return {"storage": str(tmp_path / "state")}
    return place_of(request.getfixturevalue("gateway"))


def test_an_undo_waits(desks, place):
    check_undo(desks, place, "async", "wait")
    check_undo(desks, place, "sync", "call")
    check_undo(desks, place, "detached", "wait", detached=True)


def test_a_method_can_send_also_after_a_restart(desks, place, start_worker):
    check_send(desks, place, "ann")
    check_send(start_worker(), place, "bob")


def test_a_cycle_is_detected(desks, place):
    check_cycle(desks, place)


def test_a_worker_recognizes_the_gateway_that_served_its_predecessor(gateways, tmp_path):
    source = """
        from tests.gateway.own_island import Desk, check_send, check_undo
        desks = paxos_ray.embed("shop", storage="state").actors("desks", Desk)
        check_send(desks, PLACE, str(os.getpid()))
        check_undo(desks, PLACE, str(os.getpid()), "wait")
        os._exit(0)
    """
    with Shop(tmp_path, gateways) as programs:
        programs.finish(source)
        programs.finish(source)


def test_a_worker_recognizes_a_released_gateway(desks, gateways, tmp_path):
    env = {**os.environ, "PYTHONPATH": python_path(unpacked(SERVED))}
    check_send(desks, place_of(gateways.start("--address", tmp_path / "state", env=env)), "ann")


def test_handles_through_the_gateway_stay_unequal(desks, gateway):
    place = place_of(gateway)
    check_send(desks, place, "ann")
    assert shop(place).actors("desks")["ann"] != desks["ann"]


def test_a_copy_of_the_folder_is_another_island(desks, gateway, start_worker, gateways, tmp_path):
    check_send(desks, place_of(gateway), "ann")
    shutil.copytree(tmp_path / "state", tmp_path / "copy" / "state")
    with Shop(tmp_path / "copy", gateways) as copy:
        copy.start_worker()
        assert "ann" in copy.attach().actors("desks")
        with pytest.raises(InvalidArgument, match="cannot be part of a commit"):
            desks["ann"].notify(copy.place)


def test_an_undo_waits_for_a_request_that_the_gateway_has_yet_to_forward(desks, gateway):
    place = place_of(gateway)
    hotel = desks["ann hotel"].book.options(run_id="desk").start()
    check_send(desks, place, "bob")
    gateway.process.send_signal(signal.SIGSTOP)
    try:
        run = desks["ann"].trip.start(place, "ask")
        until(lambda: len(run.steps()) == 2)
        with pytest.raises(paxos_ray.TimedOut):
            run.result(1)
    finally:
        gateway.process.send_signal(signal.SIGCONT)
    until(lambda: "only waits" in str(run.status().waits_for))
    hotel.signal("approval")
    run.result(SOON_S)


@pytest.fixture
def revive(gateway, gateways, tmp_path, monkeypatch):
    """Kill the gateway before its first use, and return a function that restarts it."""
    monkeypatch.setattr(f"{PROXY}.GREETING_TIMEOUT_S", 0.1)
    outside.notes.clear()
    gateway.process.kill()
    gateway.process.wait()
    return lambda folder="state": gateways.start("--address", tmp_path / folder, port=gateway.port)


def test_a_run_waits_for_a_gateway_that_is_down(desks, gateway, revive):
    run = desks["ann"].notify_after_step.start(place_of(gateway))
    until(lambda: run.status().state in ("paused", "failed"))
    assert f"gateway at {gateway.url.partition('?')[0]} to say" in run.status().error
    revive()
    run.signal("next")
    run.result(SOON_S)
    until(lambda: desks["ann"].read() == ["sent"])
    assert outside.notes == ["charged"]


def test_a_message_waits_for_a_gateway_that_is_down(desks, gateway, revive):
    desks["ann"].forward(place_of(gateway))
    until(lambda: "waits for the gateway" in str(desks.status()))
    revive()
    until(lambda: desks["ann"].read() == ["sent"])


def test_a_waiting_run_is_rejected_if_the_gateway_serves_another_island(
    desks, gateway, revive, tmp_path
):
    run = desks["ann"].notify_after_step.start(place_of(gateway))
    reaches(run, "paused")
    (tmp_path / "other").mkdir()
    with Shop(tmp_path / "other") as other:
        other.start_worker()
        revive("other/state")
        for _ in range(2):
            with pytest.raises(InvalidArgument, match="cannot be part of a commit"):
                run.result(SOON_S)
            run.retry()


def test_a_run_that_gave_up_on_the_gateway_can_be_retried(
    desks, gateway, revive, start_worker, monkeypatch
):
    monkeypatch.setattr(f"{PROXY}.MAX_UNKNOWN_S", 0.5, raising=False)
    run = desks["ann"].notify_after_step.start(place_of(gateway))
    reaches(run, "failed")
    run.retry()
    with pytest.raises(InvalidArgument, match="cannot be part of a commit"):
        run.result(SOON_S)
    revived = revive()
    shop(place_of(gateway)).objects()
    run.retry()
    until(lambda: run.status().state in ("waiting", "failed"))
    revived.process.kill()
    disconnect(f":{gateway.port}")  # the replay must not need the gateway
    desks = start_worker()
    run = desks.run("ann", run.id)
    run.signal("next")
    run.result(SOON_S)
    until(lambda: desks["ann"].read() == ["sent"])


@pytest.mark.parametrize("first", ["sent", "rejected"])
def test_a_replay_does_not_depend_on_the_gateway(
    desks, gateway, gateways, start_worker, tmp_path, monkeypatch, caplog, first
):
    monkeypatch.setattr(f"{PROXY}.GREETING_TIMEOUT_S", 0.1)
    monkeypatch.setattr(f"{PROXY}.MAX_UNKNOWN_S", 0.5, raising=False)
    if first == "sent":
        shop(place_of(gateway)).objects()
    else:
        gateway.process.kill()
    run = desks["ann"].notify_twice.start(place_of(gateway))
    reaches(run, "waiting")
    gateway.process.kill()
    gateway.process.wait()
    disconnect(f":{gateway.port}")  # as in a new process
    run = start_worker().run("ann", run.id)
    if first == "rejected":
        assert "counts as another island" in caplog.text
        gateways.start("--address", tmp_path / "state", port=gateway.port)
        shop(place_of(gateway)).objects()
    run.signal("next")
    run.signal("next")
    assert run.result(SOON_S) == [first, "rejected" if first == "sent" else "sent"]
