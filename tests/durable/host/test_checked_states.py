"""Rule "checked states": a host that was told a wrong state overwrites nothing."""

import pytest

from paxos_ray import DurableDict, context, testing, workflow
from paxos_ray.durable.host.actor_reads import ActorReads
from paxos_ray.durable.host.runs.journal_reads import JournalReads
from paxos_ray.durable.host.runs.run_starts import RunStarts
from paxos_ray.durable.host.slot_mail import SlotMail
from paxos_ray.machines.actors.runs.journals import Journals
from paxos_ray.machines.actors.schema.run_rows import FAILED, NO_VERSION, UNKNOWN_RUN
from paxos_ray.machines.actors.store import ActorStore
from paxos_ray.machines.actors.turns.callers import ActorCallers
from paxos_ray.machines.actors.turns.items import ActorItems
from paxos_ray.machines.actors.turns.mail import PUBLISHED_BYTES, ActorMail
from paxos_ray.machines.actors.turns.states import ActorStates
from paxos_ray.machines.replica.message_router import MessageRouter


class Account:
    balance = 0

    def deposit(self, amount):
        self.balance += amount
        return self.balance


@pytest.mark.parametrize("is_hidden", [True, False])
def test_a_call_on_a_misread_state_runs_again(monkeypatch, is_hidden):
    get = ActorStates.get
    answers = []

    def misread(states, key):
        answers.append(get(states, key))
        if len(answers) == 3:
            return None if is_hidden else answers[1]
        return answers[-1]

    monkeypatch.setattr(ActorStates, "get", misread)
    with testing.island() as island:
        account = island.actors("accounts", Account, hosts=1)["ann"]
        for amount in (100, 900):
            account.deposit(amount)
            island.kill_hosts()
        assert account.deposit(5) == 1_005
    assert len(answers) == 4


class Bank:
    def __init__(self):
        self.balances = DurableDict()

    def deposit(self, name, amount):
        self.balances[name] = self.balances.get(name, 0) + amount
        return self.balances[name]

    def close(self, name):
        del self.balances[name]

    @workflow
    async def collect(self):
        return [await context().receive("amount") for _ in range(3)]


def misread_once(monkeypatch, owner, name, spoil):
    """Spoil the next result of a method. Returns a list that gets the right one."""
    method = getattr(owner, name)
    results = []

    def misread(*arguments, **options):
        monkeypatch.setattr(owner, name, method)
        results.append(method(*arguments, **options))
        return spoil(results[0])

    monkeypatch.setattr(owner, name, misread)
    return results


def mishear_once(monkeypatch, owner, name, spoil):
    """Spoil the last argument of a method's next call. Returns a list that gets the right one."""
    method = getattr(owner, name)
    answers = []

    def mishear(*arguments):
        monkeypatch.setattr(owner, name, method)
        answers.append(arguments[-1])
        return method(*arguments[:-1], spoil(answers[0]))

    monkeypatch.setattr(owner, name, mishear)
    return answers


def test_a_hidden_item_is_not_overwritten(monkeypatch):
    with testing.island() as island:
        bank = island.actors("banks", Bank, hosts=1)["first"]
        bank.deposit("ann", 1_000)
        island.kill_hosts()
        hidden = misread_once(
            monkeypatch, ActorItems, "page", lambda page: page._replace(keys=[], items=[])
        )
        assert bank.deposit("ann", 5) == 1_005
    assert hidden[0].keys


def test_a_run_does_not_continue_without_a_hidden_entry(monkeypatch):
    def hide(page):
        return page._replace(rows=page.rows[:1] + page.rows[2:])

    with testing.island() as island:
        run = island.actors("banks", Bank, hosts=1)["first"].collect.start()
        for amount in (1, 2):
            run.signal("amount", amount)
            island.advance(1)
        island.kill_hosts()
        hidden = misread_once(monkeypatch, Journals, "page", hide)
        run.signal("amount", 3)
        assert run.result(10) == [1, 2, 3]
    assert len(hidden[0].rows) > 2


def test_a_call_whose_reply_is_hidden_counts_once(monkeypatch):
    def lose_the_outcome(result):
        hidden.append(misread_once(monkeypatch, ActorCallers, "replies", lambda _: iter(())))
        return [], *result[1:]

    hidden = []
    with testing.island() as island:
        account = island.actors("accounts", Account, hosts=1)["ann"]
        misread_once(monkeypatch, ActorStore, "_commit", lose_the_outcome)
        assert [account.deposit(5), account.deposit(0)] == [5, 5]
    assert hidden[0]


class Diary:
    lines = ()

    def add(self, line):
        self.lines += (line.strip(),)
        return self.lines

    @workflow
    async def add_in_run(self, line):
        self.lines += (line,)


@pytest.fixture
def island():
    with testing.island() as island:
        yield island


@pytest.fixture
def diary(island):
    diary = island.actors("diaries", Diary, hosts=1)["ann"]
    diary.add("first")
    return diary


def test_a_call_whose_key_is_hidden_counts_once(monkeypatch, diary):
    add = diary.add.options(idempotency_key="key")
    add("once")
    hidden = misread_once(monkeypatch, MessageRouter, "stored_result", lambda _: True)
    assert add("once") == ("first", "once")
    assert type(hidden[0]) is tuple


def test_a_hidden_run_is_not_started_again(monkeypatch, diary):
    monkeypatch.setattr(MessageRouter, "stored_result", lambda *_: True)  # keys expire before runs
    add = diary.add_in_run.options(idempotency_key="key")
    add("once")
    hidden = misread_once(monkeypatch, Journals, "page", lambda _: UNKNOWN_RUN)
    add("once")
    assert diary.add("last") == ("first", "once", "last")
    assert hidden[0].total


def test_a_hidden_message_is_not_overtaken(monkeypatch, diary):
    hidden = misread_once(monkeypatch, ActorMail, "waiting", lambda _: iter(()))
    diary.add.send("hidden".ljust(2 * PUBLISHED_BYTES))  # so that the host reads it
    assert diary.add("last") == ("first", "hidden", "last")
    assert hidden


def test_a_handled_message_does_not_come_back(monkeypatch, island, diary):
    taken = []
    take = SlotMail._take_message
    monkeypatch.setattr(
        SlotMail, "_take_message", lambda *each: taken.append(each[2:]) or take(*each)
    )
    diary.add.send("once")
    diary.add("then")
    shown = misread_once(monkeypatch, ActorMail, "waiting", lambda _: iter(taken))
    island.kill_hosts()
    assert diary.add("last") == ("first", "once", "then", "last")
    assert shown


@pytest.mark.parametrize("is_number_used", [False, True])
def test_a_message_that_only_the_leader_has_changes_nothing(monkeypatch, diary, is_number_used):
    """A leader adds one if it misses the key of a repeated message, or the run of a start."""
    taken = []
    take = SlotMail._take_message

    def take_a_copy(slot_mail, slot, number, mail):
        taken.append(mail)
        take(slot_mail, slot, number, taken[0] if is_number_used and len(taken) == 2 else mail)
        if not is_number_used and len(taken) == 2:
            take(slot_mail, slot, number + 1, taken[0])

    monkeypatch.setattr(SlotMail, "_take_message", take_a_copy)
    diary.add.send("once")
    diary.add.send("then")
    assert diary.add("last") == ("first", "once", "then", "last")


def test_a_repeated_message_does_not_replace_one_of_its_size(monkeypatch, diary):
    taken = []
    take = SlotMail._take_message

    def take_a_copy(slot_mail, slot, number, mail):
        taken.append(mail)
        if len(taken) == 2:
            prefix, _, _ = taken[0].id.rpartition("-")
            mail = taken[0]._replace(id=f"{prefix}-{number}")
        take(slot_mail, slot, number, mail)

    monkeypatch.setattr(SlotMail, "_take_message", take_a_copy)
    for line in ("once", "then"):
        diary.add.options(idempotency_key=line).send(line)
    assert diary.add("last") == ("first", "once", "then", "last")


@pytest.mark.parametrize("is_removed", [False, True])
def test_an_old_item_does_not_come_back(monkeypatch, island, is_removed):
    bank = island.actors("banks", Bank, hosts=1)["first"]
    bank.deposit("ann", 100)
    bank.deposit("bob", 1)
    island.kill_hosts()
    old = misread_once(monkeypatch, ActorItems, "page", lambda page: page)
    bank.deposit("ann", 900)
    if is_removed:
        bank.close("ann")
    island.kill_hosts()
    hidden = misread_once(monkeypatch, ActorItems, "page", lambda _: old[0])
    assert bank.deposit("ann", 5) == (5 if is_removed else 1_005)
    assert hidden


@pytest.fixture
def collecting(island):
    """A run that has taken the first of its three signals."""
    run = island.actors("banks", Bank, hosts=1)["first"].collect.start()
    run.signal("amount", 1)
    island.advance(1)
    return run


def test_a_received_signal_does_not_come_back(monkeypatch, island, collecting):
    taken = []
    take = SlotMail._take_message
    monkeypatch.setattr(
        SlotMail, "_take_message", lambda *each: taken.append(each[2:]) or take(*each)
    )
    collecting.signal("amount", 2)
    island.advance(1)
    shown = misread_once(monkeypatch, ActorMail, "waiting", lambda _: iter(taken[:1]))
    island.kill_hosts()
    island.advance(1)
    collecting.signal("amount", 3)
    assert collecting.result(10) == [1, 2, 3]
    assert shown


@pytest.mark.parametrize(
    ("owner", "spoil"),
    [
        (ActorReads, lambda stored: stored._replace(run="")),
        (JournalReads, lambda page: page._replace(rows=page.rows[:1], total=1)),
    ],
    ids=["the run is hidden", "its last entries are hidden"],
)
def test_an_open_run_loses_no_signal(monkeypatch, island, collecting, owner, spoil):
    island.kill_hosts()
    right = mishear_once(
        monkeypatch, owner, "_on_state" if owner is ActorReads else "_on_journal", spoil
    )
    for amount in (2, 3):
        collecting.signal("amount", amount)
    assert collecting.result(10) == [1, 2, 3]
    assert right


def test_a_queued_run_that_is_shown_as_failed_is_not_cancelled(monkeypatch, diary):
    right = mishear_once(
        monkeypatch, RunStarts, "_on_record", lambda page: page._replace(state=FAILED)
    )
    diary.add_in_run.start("once").result(10)
    assert diary.add("last") == ("first", "once", "last")
    assert right


def test_a_run_whose_pin_is_hidden_keeps_its_code(monkeypatch, island):
    def release(name):
        class Order:
            @workflow(pinned=True)
            async def wait(self):
                await context().receive("go")
                return name

        return island.actors("orders", Order, hosts=1)

    run = release("old")["a"].wait.start()
    island.advance(1)
    release("new")
    island.kill_hosts()
    right = mishear_once(
        monkeypatch, JournalReads, "_on_journal", lambda page: page._replace(version=NO_VERSION)
    )
    run.signal("go")
    assert run.result(10) == "old"
    assert right[0].version.is_pinned
