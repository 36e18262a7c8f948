"""When the groups of an embedded island get their hosts."""

import pytest

import paxos_ray
from paxos_ray import testing
from paxos_ray.embedding import group_starts
from paxos_ray.embedding.group_starts import MAX_IMPORT_S, QUIET_S, GroupStarts, Use
from paxos_ray.embedding.hosts import EmbeddedHosts
from tests.support.soon import until


def ledger(edition):
    class Ledger:
        def __init__(self):
            self.entries = []

        def note(self):
            self.entries.append(edition)

        def read(self):
            return self.entries

        @paxos_ray.workflow
        async def approve(self):
            return await paxos_ray.context().receive("answer")

    return Ledger


class Clerk:
    def tell(self):
        paxos_ray.context().island.actors("ledgers")["l"].note.send()

    def ask(self):
        return paxos_ray.context().island.actors("ledgers")["l"].note()


@pytest.fixture
def island(embed):
    """An island that was started again, and has neither passed nor used its groups."""
    first = embed()
    first.actors("clerks", Clerk)
    first.actors("ledgers", ledger("old"))["r"].approve.options(run_id="1").start()
    first.shutdown()
    return embed()


def is_dormant(island, group="ledgers"):
    hosts = island.actors(group).status().hosts
    return island._running.hosts.starts.is_dormant(group) and all(
        host.pid is None for host in hosts
    )


def test_listings_and_other_groups_start_no_host(island):
    ledgers = island.actors("ledgers")
    assert len(ledgers.runs()) == 1
    ledgers.keys()
    ledgers.run("r", "1").status()
    island.actors("clerks", Clerk)
    assert is_dormant(island)


def wait_briefly(ledgers):
    with pytest.raises(paxos_ray.TimedOut):
        ledgers.run("r", "1").result(0.05)


@pytest.mark.parametrize(
    "use",
    [
        lambda ledgers: ledgers["l"].read(),
        lambda ledgers: ledgers["l"].note.send(),
        lambda ledgers: ledgers["l"].approve.start(),
        lambda ledgers: ledgers.run("r", "1").signal("answer", 1),
        lambda ledgers: ledgers.run("r", "1").cancel(),
        wait_briefly,
        lambda ledgers: ledgers.scale(1),
    ],
)
def test_a_use_starts_only_its_group(island, use):
    ledgers = island.actors("ledgers")
    use(ledgers)
    until(lambda: all(host.pid for host in ledgers.status().hosts))
    assert is_dormant(island, "clerks")


def await_supervisor(island, monkeypatch):
    """Wait until the supervisor has decided whether to start the ledgers for another group."""
    starts = island._running.hosts.starts
    start_if_used = starts.start_if_used
    decided = set()

    def decide(group, *arguments):
        is_used = group in starts._uses[Use.INDIRECT]
        start_if_used(group, *arguments)
        if is_used:
            decided.add(group)

    monkeypatch.setattr(starts, "start_if_used", decide)
    until(lambda: "ledgers" in decided)


def test_a_message_of_another_group_waits_for_the_edited_class(island, monkeypatch):
    monkeypatch.setattr(group_starts, "QUIET_S", 3_600)
    clerks = island.actors("clerks", Clerk)
    clerks[1].tell()
    asked = clerks[2].ask.remote()
    until(lambda: (clerk := clerks.inspect(2)) and clerk.running)
    await_supervisor(island, monkeypatch)
    assert is_dormant(island)
    ledgers = island.actors("ledgers", ledger("new"))
    asked.result()
    until(lambda: ledgers["l"].read() == ["new", "new"])


@pytest.mark.parametrize("method", ["tell", "ask"])
def test_a_group_that_is_never_passed_starts_for_another(island, monkeypatch, method):
    monkeypatch.setattr(group_starts, "QUIET_S", 0)
    getattr(island.actors("clerks", Clerk)[1], method)()
    until(lambda: "l" in island.actors("ledgers"))


def test_a_use_by_an_actor_counts_when_the_program_is_quiet(monkeypatch):
    now = 0.0
    starts = GroupStarts(lambda: now)
    monkeypatch.setattr(group_starts, "is_importing", lambda: True)
    starts.note_use("b", Use.INDIRECT)
    now = MAX_IMPORT_S
    with starts.deploying("a"):
        pass
    now += QUIET_S
    starts.start_if_used("b")
    assert starts.is_dormant("b")
    now += MAX_IMPORT_S
    starts.start_if_used("b")
    assert not starts.is_dormant("b")


def test_earlier_code_does_not_take_over_in_silence(island, monkeypatch, caplog):
    new_service = EmbeddedHosts._new_service

    def refuse_new_code(self, client, name, id, deployment):
        if deployment["version"] == 2:
            raise paxos_ray.InvalidClass("no database")
        return new_service(self, client, name, id, deployment)

    monkeypatch.setattr(EmbeddedHosts, "_new_service", refuse_new_code)
    with pytest.raises(paxos_ray.InvalidClass, match="no database"):
        island.actors("ledgers", ledger("new"))
    island.actors("clerks", Clerk)
    assert is_dormant(island)
    island.actors("ledgers")["l"].note()
    assert "starting with their earlier code" in caplog.text


@pytest.mark.may_log("failed and is being replaced")
def test_a_host_that_fails_unexpectedly_is_replaced(island, monkeypatch):
    from paxos_ray.durable.runtime.service import HostService

    failures = [OSError("too many open files")] * 2
    look = HostService._look_for_awaited_runs

    def fail_twice(self):
        if failures:
            raise failures.pop()
        look(self)

    monkeypatch.setattr(EmbeddedHosts, "restart_delays_s", (0.01, 0.01))
    monkeypatch.setattr(HostService, "_look_for_awaited_runs", fail_twice)
    assert island.actors("ledgers")["l"].read() == []
    until(lambda: not failures)
    assert island.actors("ledgers")["l"].read() == []


@pytest.mark.may_log("failed and is being replaced")
def test_an_unexpected_error_in_a_start_reaches_the_program(embed, monkeypatch):
    def fail(*_):
        raise MemoryError("no room")

    monkeypatch.setattr(EmbeddedHosts, "_new_service", fail)
    with pytest.raises(paxos_ray.InvalidClass, match="no room"):
        embed().actors("clerks", Clerk)


def test_a_test_island_of_the_same_name_starts_no_group(island):
    with testing.island(island.name) as other:
        other.actors("ledgers", ledger("test"))["l"].note()
    island.actors("clerks", Clerk)  # the supervisor has looked since
    assert is_dormant(island)
