"""Groups that are still stored, although the program no longer passes their class."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

import paxos_ray
from paxos_ray.embedding import group_starts
from tests.support.soon import until


class Reports:
    def begin(self):
        paxos_ray.context().cron("30 2 * * *", self.nightly, name="nightly")

    @paxos_ray.workflow
    async def nightly(self):
        await paxos_ray.context().receive("approval")

    def forward(self):
        paxos_ray.context().island.actors("reports")["b"].begin()


@pytest.fixture
def island(embed, monkeypatch):
    """A restarted island whose group has a schedule and an open run."""
    monkeypatch.setattr(group_starts, "QUIET_S", 0)
    reports = embed().actors("reports", Reports)
    reports["a"].begin()
    reports["a"].nightly.start()
    embed().shutdown()
    return embed()


@contextmanager
def serving(island):
    with ThreadPoolExecutor(1) as pool:
        served = pool.submit(island.serve_forever)
        try:
            yield
        finally:
            island.shutdown()
        served.result()


def has_hosts(island):
    return any(host.pid for host in island.actors("reports").status().hosts)


def warnings_in(caplog):
    return [message for message in caplog.messages if "stored code" in message]


@pytest.mark.slow
def test_serving_a_renamed_group_warns_until_it_is_retired(island, embed, caplog):
    island.actors("summaries", Reports)
    with serving(island):
        until(lambda: has_hosts(island))
    (warning,) = warnings_in(caplog)
    assert "'reports'" in warning
    (advice,) = re.findall("`(.+?)`", warning)

    for _ in range(2):  # the line can stay in the program
        island = embed()
        exec(advice, {"island": island})
        island.actors("summaries", Reports)
        with serving(island):
            assert list(island.objects()) == ["summaries"]
            assert not island.status().alarms
    assert warnings_in(caplog) == [warning]
    status = embed().actors("reports", Reports).status()
    assert (status.actors, status.timers) == (0, 0)


def test_a_call_from_another_group_warns(island, caplog):
    island.actors("summaries", Reports)["a"].forward()
    assert len(warnings_in(caplog)) == 1


def test_a_command_warns(island, caplog):
    island._running.hosts.record_use("reports", group_starts.Use.INDIRECT)
    until(lambda: has_hosts(island))
    assert len(warnings_in(caplog)) == 1


def test_the_programs_own_call_does_not_warn(island, caplog):
    island.actors("reports")["b"].begin()
    assert not warnings_in(caplog)


def test_a_client_waits_for_the_class_however_long_that_takes(island, caplog):
    island._running.hosts.record_use("reports", group_starts.Use.CLIENT)
    (alarm,) = until(lambda: island.status().alarms)
    assert "'reports'" in alarm and "client" in alarm
    assert not has_hosts(island)
    island.actors("reports", Reports)
    assert not island.status().alarms
    assert caplog.messages.count(alarm) == 1


def test_a_client_causes_no_warning_while_the_worker_starts(island, monkeypatch, caplog):
    monkeypatch.setattr(group_starts, "QUIET_S", 3_600)
    island._running.hosts.record_use("reports", group_starts.Use.CLIENT)
    island.actors("summaries", Reports)  # the supervisor runs meanwhile
    assert not has_hosts(island)
    assert "'reports'" not in caplog.text


def test_a_class_is_expected_until_it_is_passed_or_the_program_is_ready(island, monkeypatch):
    hosts = island._running.hosts
    assert hosts.starts.may_pass_class("reports")
    monkeypatch.setattr(group_starts, "MAX_IMPORT_S", 0)
    assert not hosts.starts.may_pass_class("reports")
    monkeypatch.setattr(group_starts, "QUIET_S", 3_600)
    assert hosts.starts.may_pass_class("reports")
    island.actors("reports", Reports)
    assert not hosts.starts.may_pass_class("reports")
    assert hosts.starts.may_pass_class("unknown")
    hosts.start_all()
    assert not hosts.starts.may_pass_class("unknown")
    with hosts.deploying("unknown"):
        assert hosts.starts.may_pass_class("unknown")
