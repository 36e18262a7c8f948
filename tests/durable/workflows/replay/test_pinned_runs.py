"""Runs that keep their code through deployments, and the ways to change that."""

import gc
import logging
import pickle
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

import paxos_ray
from paxos_ray import check_runs, testing
from paxos_ray.durable.runtime.replay import earlier_code
from paxos_ray.durable.status import alarms_of
from paxos_ray.machines.actors.calls import Store
from paxos_ray.machines.replica.replica import Replica
from tests.durable import outside
from tests.durable.runs import attempts, ignores_unheard_errors, reaches
from tests.support.foreign_code import without_text
from tests.support.soon import SOON_S, until

SOURCE = """
PROMPT = {prompt!r}

@dataclasses.dataclass(frozen=True)
class Answer:
    {field}: str

def ask(question):
    note("ask", PROMPT, question)
    return Answer(f"{{PROMPT}} {{question}}")

def send(answer):
    from tests.durable import outside
    if {fails} or "send" in outside.faults:
        raise ConnectionError(PROMPT)
    assert type(answer) is Answer
    note("send", PROMPT)
    return answer.{field}

class Chat:
    def __init__(self):
        self.turns = 0
        self.log = DurableList()

    @paxos_ray.query
    def seen(self):
        return self.turns, list(self.log)

    def edit(self):
        self.log[0] = PROMPT

    @workflow(pinned={pinned})
    async def {method}(self, question, rounds=1):
        answer = await step({ask}, question)
        signal = await go()
        if signal == "hold":
            await asyncio.gather(step(hold, "busy"), later())
        self.log.append(await step.options(detached={detached})(send, answer))
        self.turns += 1
        if rounds > 1:
            context().continue_as_new(question, rounds - 1)
        return self.log[-1]

async def later():
    await context().receive("later")
    await step(note, "later", PROMPT[:0])

def ask_again(question):
    return ask(question)

def add_ten(chat):
    chat.turns += 10
    chat.log.append("migrated")
"""
DEFAULTS = {"field": "text", "ask": "ask", "method": "reply"}
DEFAULTS |= {"pinned": True, "detached": False, "fails": False}
OTHER = {"field": "words", "ask": "ask_again"}
"""Code with this fits no journal of the default."""


@pytest.fixture
def release(island, program):
    def deploy(prompt, migrates=False, options=None, **changes):
        module = program(SOURCE.format(prompt=prompt, **DEFAULTS | changes))
        migrate = module.add_ten if migrates else None
        return island.actors("chats", module.Chat, hosts=1, migrate=migrate, **options or {})

    return deploy


def begin(chats, key="ann", rounds=1):
    run = chats[key].reply.start("why", rounds)
    reaches(run, "waiting")
    return run


def finish(run):
    run.signal("go")
    return run.result(SOON_S)


def version_of(run):
    status = run.status()
    return status.version, status.is_pinned


def alarm_of(chats):
    ((_, _, line),) = alarms_of("shop", "chats", chats._ask(Store.summary), share=1)
    return line


def store_of(island):
    return island._server._replica._objects.standard("chats")


def kept_versions(island):
    store = store_of(island)
    return [version for version, _ in store._tables.kept_deployments.items()]


@pytest.mark.parametrize("detached", [False, True])
def test_runs_of_three_versions_finish_alongside_each_other(island, release, detached):
    runs = [begin(release("old", detached=detached), "ann")]
    runs.append(begin(release("new", detached=detached, **OTHER), "bob"))
    chats = release("newest", method="renamed")
    assert chats.status().versions == {1: {"open": 1, "failed": 0}, 2: {"open": 1, "failed": 0}}
    assert [(run.version, run.is_pinned) for run in chats.runs()] == [(2, True), (1, True)]
    island.kill_hosts()
    assert list(map(finish, runs)) == ["old why", "new why"]
    asked = [("ask", "old", "why"), ("ask", "new", "why")]
    assert outside.notes == [*asked, ("send", "old"), ("send", "new")]
    assert (chats.status().versions, kept_versions(island)) == ({}, [])
    assert version_of(runs[0]) == (1, True)


def test_only_the_mark_makes_a_new_version(release):
    release("old", pinned=False)
    assert version_of(begin(release("old"))) == (2, True)


def test_the_actor_is_migrated_once_after_the_run(release):
    run = begin(release("old"))
    chats = release("new", migrates=True, **OTHER)
    assert chats["ann"].seen() == chats["ann"].seen() == (10, ["migrated"])
    assert chats.inspect("ann").attributes["turns"] == 0
    assert finish(run) == "old why"
    assert chats["ann"].seen() == (11, ["old why", "migrated"])
    assert finish(begin(chats)) == "new why"
    assert chats["ann"].seen() == (12, ["old why", "migrated", "new why"])


def test_continuations_and_queued_runs_take_the_current_code(island, release):
    chats = release("old", options={"max_runs": 1})
    run = begin(chats, rounds=2)
    queued = [chats[key].reply.start("next") for key in ("ann", "bob")]
    island.advance(0)
    release("new", migrates=True, **OTHER)
    assert chats.status().versions == {1: {"open": 1, "failed": 0}}
    run.signal("go")
    until(lambda: run.status().steps == 3)
    assert (version_of(run), kept_versions(island)) == ((2, True), [])
    assert finish(run) == "new why"
    assert chats["ann"].seen() == (12, ["old why", "migrated", "new why"])
    for each in queued:
        each.signal("go")
    assert [each.result(SOON_S) for each in queued] == ["new next"] * 2


def test_a_rollback_pauses_nothing(release):
    release("old")
    run = begin(release("new", migrates=True, **OTHER))
    release("old", options={"downgrade": True})
    assert finish(run) == "new why"


def test_snapshots_have_the_earlier_code(island, release):
    begin(release("old"))
    release("new")
    replica, copy = island._server._replica, Replica()
    with island._server._lock:  # the hosts go on committing
        copy.restore(pickle.loads(pickle.dumps(replica.snapshot())))
        assert copy.digest() == replica.digest()
    assert b"old" in copy.ask("chats", "deployment_of", (1,)).value["code"]


def test_a_signal_that_old_code_cannot_load_is_a_dead_message(island, release):
    run = begin(release("old"))
    chats = release("new", field="words")
    run.signal("go", sys.modules["shop"].Answer("new field"))
    (dead,) = until(chats.dead)
    assert "is pinned to version 1 and did not receive this signal" in dead.error
    assert (dead.args[0], dead.args[1].words) == ("go", "new field")
    assert (run.status().state, run.status().unread_signals) == ("waiting", 0)
    assert finish(run) == "old why"


# -- moving ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("pinned", [True, False])
def test_a_move_takes_the_runs_that_fit_and_leaves_the_others(island, release, pinned):
    misfit = begin(release("other", pinned=pinned, **OTHER), "bob")
    runs = [begin(release("old", pinned=pinned), key) for key in ("ann", "cid")]
    chats = release("mended", migrates=True, pinned=pinned)
    result = chats.move_runs(2)
    assert (result.moved, result.left) == (2, [])
    assert [version_of(run) for run in runs] == [(3, pinned)] * 2
    assert kept_versions(island) == [1]
    (left,) = chats.move_runs(misfit).left
    assert "the journal has the step ask_again" in left.misfit
    island.advance(0)
    assert (misfit.status().state, version_of(misfit)) == ("waiting", (1, pinned))
    assert chats.inspect("bob").attributes["turns"] == 0
    assert finish(runs[0]) == "old why"
    assert outside.notes[-1] == ("send", "mended")
    assert chats["ann"].seen() == (11, ["migrated", "old why"])


def test_a_move_waits_for_running_steps_and_repeats_none(island, release):
    run = begin(release("old"))
    chats = release("mended")
    run.signal("go", "hold")
    outside.wait("busy")
    with pytest.raises(paxos_ray.TimedOut, match="1 will be tried when their running steps"):
        chats.move_runs(run, timeout_s=0)
    run.signal("later")
    until(lambda: len(run.steps()) == 3)
    assert ("later", "") not in outside.notes and version_of(run) == (1, True)
    outside.release("busy")
    assert run.result(SOON_S) == "old why"
    assert outside.notes[1:] == [("later", ""), ("send", "mended")]
    assert attempts(run) == [[("completed", False)]] * 4


def test_a_move_is_given_up_after_drain_s(release):
    run = begin(release("old"))
    chats = release("mended", options={"drain_s": 0.1})
    run.signal("go", "hold")
    outside.wait("busy")
    (left,) = chats.move_runs(1).left
    assert left.misfit == "its step hold has not ended within drain_s (0.1 s)"
    run.signal("later")
    until(lambda: ("later", "") in outside.notes)
    outside.release("busy")
    run.result(SOON_S)
    assert outside.notes[-1] == ("send", "old")


def test_a_move_outlives_its_host(island, release):
    run = begin(release("old"))
    chats = release("mended")
    run.signal("go", "hold")
    outside.wait("busy")
    with ThreadPoolExecutor() as pool:
        moving = pool.submit(chats.move_runs, run)
        until(
            lambda: island._server.query("chats", "actors.run_versions", [("sann", run.id)])[0][1][
                2
            ]
        )
        island.kill_hosts()
        assert moving.result(SOON_S).moved == 1


def test_bad_requests_change_nothing(island, release):
    run = begin(release("old"))
    chats = release("new")
    for bad in (0, 3, "1", None, True, paxos_ray.Run(chats._client, "others", "ann", run.id)):
        with pytest.raises(paxos_ray.InvalidArgument):
            chats.move_runs(bad)
    with pytest.raises(paxos_ray.UnknownRun):
        chats.move_runs(chats.run("ann", "unknown"))
    with pytest.raises(paxos_ray.InvalidClass, match="pinned must be True or False"):
        paxos_ray.workflow(pinned="yes")
    assert chats.move_runs(2) == paxos_ray.RunMove()
    assert finish(run) == "old why"
    for change in (run.pin, lambda: chats.move_runs(run)):
        with pytest.raises(paxos_ray.WrongRunState, match="it is completed"):
            change()


# -- retries --------------------------------------------------------------------------------------


def fail(run):
    outside.faults.add("send")
    run.signal("go")
    reaches(run, "failed")
    outside.faults.clear()
    return run


@ignores_unheard_errors
def test_a_retry_takes_the_current_code_if_that_fits(island, release):
    run = fail(begin(release("old", fails=True)))
    chats = release("mended", migrates=True)
    assert chats.status().versions == {1: {"open": 0, "failed": 1}}
    assert "it has failed" in chats.move_runs(1).left[0].misfit
    assert run.retry() == 2
    assert run.result(SOON_S) == "old why"
    assert (chats["ann"].seen(), kept_versions(island)) == ((11, ["migrated", "old why"]), [])


@ignores_unheard_errors
@pytest.mark.parametrize("changes", [OTHER, {"method": "renamed"}])
def test_else_a_retry_keeps_the_old_code_and_says_so(release, caplog, changes):
    run = fail(begin(release("old")))
    chats = release("new", migrates=True, **changes)
    with caplog.at_level(logging.WARNING, "paxos_ray"):
        assert run.retry() == 1
    assert "keeps version 1, because the current code does not fit it" in caplog.text
    assert run.result(SOON_S) == "old why"
    assert chats["ann"].seen() == (11, ["old why", "migrated"])


@ignores_unheard_errors
def test_old_code_does_not_get_items_that_newer_code_has_written(island, release):
    chats = release("old")
    finish(begin(chats))
    run = fail(begin(chats))
    release("new", **OTHER)["ann"].edit()
    run.retry()
    assert "newer code has changed its actor" in reaches(run, "failed").error
    run.delete()
    assert kept_versions(island) == []


@ignores_unheard_errors
def test_a_failed_run_that_is_not_pinned_keeps_no_code(island, release):
    run = fail(begin(release("old", pinned=False)))
    release("new", pinned=False)
    assert kept_versions(island) == []
    assert (run.retry(), run.result(SOON_S), version_of(run)) == (2, "old why", (2, False))


@ignores_unheard_errors
def test_a_retry_does_not_wait_behind_another_run(release):
    run = fail(begin(release("old")))
    ahead = begin(release("new"))
    assert run.retry() is None
    finish(ahead)
    assert (run.result(SOON_S), version_of(run)) == ("old why", (2, True))


# -- paused runs ----------------------------------------------------------------------------------


def test_a_paused_run_can_be_pinned_although_the_new_code_migrates(island, release):
    run = begin(release("old", pinned=False))
    release("between", pinned=False)
    chats = release("new", migrates=True, pinned=False, **OTHER)
    run.signal("go")
    assert reaches(run, "paused").version == 1
    assert "use `runs pin`" in alarm_of(chats)
    assert chats.move_runs(1).left[0].state == "paused"
    assert (run.pin(), run.result(SOON_S)) == (1, "old why")
    assert chats["ann"].seen() == (11, ["old why", "migrated"])


def test_a_run_that_is_not_pinned_follows_code_that_fits(island, release):
    run = begin(release("old", pinned=False))
    release("new", pinned=False)
    run.signal("later")
    until(lambda: version_of(run) == (2, False))
    assert kept_versions(island) == []


def test_a_check_passes_pinned_runs(release, program):
    pinned = begin(release("old"))
    chats = release("old", pinned=False)
    run = begin(chats, "bob")
    new = program(SOURCE.format(prompt="new", **DEFAULTS | OTHER))
    assert [each.id for each in check_runs(chats, new.Chat).problems] == [run.id]
    assert (run.pin(), version_of(pinned)) == (2, (1, True))
    check = check_runs(chats, new.Chat, migrate=new.add_ten)
    assert (check.has_passed, check.checked) == (True, 2)


IMPORTING = """
def ask():
    import prompts
    return prompts.TEXT

class Chat:
    @workflow(pinned=True)
    async def reply(self, question, rounds):
        await go()
        return await step(ask)
"""


def test_a_changed_file_pauses_old_runs_until_they_are_moved(
    island, program, tmp_path, monkeypatch
):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "prompts", raising=False)
    (tmp_path / "prompts.py").write_text("TEXT = 'old'")
    chats = island.actors("chats", program(IMPORTING).Chat, hosts=1)
    run = begin(chats)
    (tmp_path / "prompts.py").write_text("TEXT = 'newer'")
    assert check_runs(chats, program(IMPORTING).Chat).problems
    island.actors("chats", program(IMPORTING).Chat)
    run.signal("go")
    assert "import `prompts` in their bodies" in reaches(run, "paused").error
    assert "use `runs move`" in alarm_of(chats)
    assert (chats.move_runs(run).moved, run.result(SOON_S)) == (1, "newer")
    del sys.modules["prompts"]


def test_code_of_another_python_without_text_pauses_its_runs(island, release):
    run = begin(release("old"))
    release("new")
    store = store_of(island)
    kept = store._hosts.kept.get(1)
    kept["python"] = "2.7"
    kept["code"] += without_text("2.7")
    run.signal("go")
    error = reaches(run, "paused").error
    assert "pinned to version 1, which cannot be loaded" in error and "Python 2.7" in error
    assert (run.retry(), run.result(SOON_S)) == (2, "old why")


def test_a_host_keeps_few_versions_without_runs(program, monkeypatch):
    monkeypatch.setattr(earlier_code, "KEPT_VERSIONS", 1)
    with testing.island(replay=False) as island:
        runs = []
        for number in range(5):
            module = program(SOURCE.format(prompt=str(number), **DEFAULTS))
            runs.append(begin(island.actors("chats", module.Chat, hosts=1), number))
        assert list(map(finish, runs)) == [f"{number} why" for number in range(5)]
        (host,) = island._hosts._services.values()
        until(lambda: (gc.collect(), list(host._earlier._loaded))[1] == [4])
    outside.end_test()
