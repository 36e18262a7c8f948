"""A scrub counts as done only once the data is gone, and costs nothing without an erasure."""

import signal

import pytest

from paxos_ray import TimedOut, context, workflow
from paxos_ray.citizen.scrubbing.files import FileScrub
from paxos_ray.coordinator import health
from paxos_ray.durable.calling import caller
from paxos_ray.durable.calling.host_calls import HostCalls
from paxos_ray.machines.actors.schema.keys import encode_key, slot_of
from tests.durable.customers import LONG_KEY, Customer, marker
from tests.durable.erased_files import await_scrub, places_by_file, skip_delays
from tests.embedding import test_scrubbing
from tests.embedding.test_scrubbing import DISPLACE_HISTORY, ERASE, PROGRAM, check_survivors, run
from tests.support.soon import await_status, until

pytestmark = pytest.mark.slow

folder = test_scrubbing.folder

KILL_DURING_SCRUB = """
from paxos_ray.storage.disk import Disk
Disk.delete_obsolete = lambda *_: os.kill(os.getpid(), signal.SIGKILL)
island.shutdown()
"""


class Subscriber(Customer):
    def schedule(self, value):
        context().cron("* * * * *", "repeat", value, catch_up=0, name=value)

    @workflow
    async def serve(self, value):
        while True:
            request = await context().request("echo")
            request.reply(request.value)


def neighbor_of(key):
    slot = slot_of(encode_key(key))
    return next(number for number in range(100_000) if slot_of(encode_key(number)) == slot)


def erase_ann(island, monkeypatch):
    island.actors("customers").erase("ann")
    island.counter("later").increment()
    skip_delays(monkeypatch.setattr)


def test_an_unconfirmed_reply_keeps_the_scrub_pending(embed, folder, monkeypatch):
    def has_scrubbed_once(status):
        return status.citizens[0].scrub_pending_s is None or "confirm" in str(status.alarms)

    monkeypatch.setattr(caller, "CONFIRM_ALL_DELAY_S", 0.01)
    monkeypatch.setattr(health, "MAX_SCRUB_S", 0.0)
    island = embed()
    customers = island.actors("customers", Customer)
    with monkeypatch.context() as stall:
        stall.setattr(HostCalls, "confirm_all", lambda _: True)
        blocker = customers[neighbor_of("ann")]
        blocker.wait.start()
        for _ in range(64):  # with so many waiting calls, a few replies are not worth a receipt
            blocker.repeat.remote(None)
        customers["ann"].move(marker("reply"))
        customers["ann"].subscribe(marker("item"), marker("timer"))
        erase_ann(island, monkeypatch)
        status = await_status(island, has_scrubbed_once)
        assert set().union(*places_by_file(folder).values()) == {"reply"}
        assert "not confirmed its replies from 'customers'" in str(status.alarms)
    await_scrub(island)
    assert places_by_file(folder) == {}
    customers.delete(neighbor_of("ann"), force=True)


def test_requests_joins_and_schedules_are_scrubbed(embed, folder, monkeypatch):
    monkeypatch.setattr(HostCalls, "confirm_all", lambda _: False)
    island = embed()
    customers = island.actors("customers", Subscriber)
    customers["bob"].move("an unconfirmed reply in another slot delays nothing")
    customers["ann"].schedule(marker("schedule"))
    for key in (None, "short", LONG_KEY):
        serve = customers["ann"].serve.options(if_open="join", idempotency_key=key)
        joined = serve.start(marker("join"))
        assert joined.ask("echo", marker("reply"), idempotency_key=key) == marker("reply")
    joined.ask("echo", marker("reply"), idempotency_key="short")
    with pytest.raises(TimedOut):
        joined.ask("ignored", marker("request") + "." * (2 << 20), timeout_s=0.2)
    erase_ann(island, monkeypatch)
    await_scrub(island)
    assert places_by_file(folder) == {}


def test_a_scrub_resumes_after_a_kill(embed, folder):
    run(PROGRAM + ERASE + KILL_DURING_SCRUB, folder, code=-signal.SIGKILL)
    assert places_by_file(folder)
    embed().shutdown()
    assert places_by_file(folder) == {}
    check_survivors(embed())


def test_an_upgrade_without_an_erasure_loses_nothing(embed, folder, monkeypatch):
    run(PROGRAM + DISPLACE_HISTORY, folder, "0.15.0")
    monkeypatch.setattr(health, "MAX_SCRUB_S", 0.0)
    island = embed()
    status = island.status()
    exit_scrubs = []
    with monkeypatch.context() as stopping:
        stopping.setattr(FileScrub, "clear_log", lambda scrub: exit_scrubs.append(scrub))
        island.shutdown()

    island = embed()
    skip_delays(monkeypatch.setattr)
    until(lambda: not island._running.server.citizen.scrubber.is_pending)
    island.shutdown()
    island = embed()
    assert island.status().citizens[0].stream_from == status.citizens[0].stream_from
    failures = [event for event in island.events() if event.kind == "runs_failed"]
    has_details = marker("error") in str(failures[0])
    has_alarm = "erased data" in str(status.alarms)
    assert (has_details, has_alarm, exit_scrubs) == (True, False, [])
