"""Pinned runs, moves and retries, where they meet other features."""

import pytest

from tests.durable import outside
from tests.durable.runs import attempts, ignores_unheard_errors, reaches
from tests.support.soon import SOON_S, until

pytestmark = [pytest.mark.slow, ignores_unheard_errors]

SOURCE = """
@dataclasses.dataclass(frozen=True)
class Answer:
    {field}: str

def slowly():
    note("slowly")
    hold("busy")
    return Answer("slow")

def send_meanwhile():
    from tests.durable import outside
    outside.wait("busy")
    send()

def train():
    if context().last_checkpoint is None:
        context().checkpoint(Answer("saved"))
        raise ConnectionError
    return context().last_checkpoint.{field}

def send():
    from tests.durable import outside
    if "send" in outside.faults:
        raise ConnectionError

def {ask}():
    pass

class Chat:
    def __init__(self):
        self.turns = 0

    @paxos_ray.query
    def seen(self):
        return self.turns

    def mend(self, run):
        return run.retry()

    @workflow(pinned=True)
    async def child(self):
        await go()
        return Answer("child")

    @workflow(pinned=True)
    async def reply(self, {parameters}):
{body}

def add_ten(chat):
    chat.turns += 10

def hang(chat):
    hold("migration")
"""


@pytest.fixture
def code(program):
    def load(*body, field="text", parameters="", ask="ask"):
        lines = "\n".join(" " * 8 + line for line in body)
        return program(SOURCE.format(body=lines, field=field, parameters=parameters, ask=ask))

    return load


@pytest.fixture
def deploy(island):
    return lambda module, **options: island.actors("chats", module.Chat, hosts=1, **options)


def begin(chats, *args):
    run = chats["ann"].reply.start(*args)
    reaches(run, "waiting")
    return run


def ending(run):
    """The state in which a run stops, and its error."""
    until(lambda: run.status().state in ("completed", "failed", "paused"))
    status = run.status()
    return status.state, status.error or None


COMPLETED = "completed", None


def test_a_move_leaves_a_run_whose_unread_signal_the_new_code_cannot_load(code, deploy):
    body = "await go()", "await context().receive('answer')"
    old = code(*body)
    run = begin(deploy(old))
    run.signal("answer", old.Answer("yes"))
    until(lambda: run.status().unread_signals)
    deploy(code(*body, field="words")).move_runs(run)
    run.signal("go")
    assert ending(run) == COMPLETED


def test_a_move_does_not_pause_a_run_whose_detached_step_has_the_old_code(code, deploy):
    body = "await step.options(detached=True)(slowly)"
    run = deploy(code(body))["ann"].reply.start()
    outside.wait("busy")
    deploy(code(body, field="words")).move_runs(run)
    outside.release("busy")
    assert ending(run) == COMPLETED


def test_a_retry_keeps_the_code_that_can_load_the_checkpoint(code, deploy):
    body = "await step(train)"
    run = deploy(code(body))["ann"].reply.start()
    reaches(run, "failed")
    deploy(code(body, field="words"))
    run.retry()
    assert ending(run) == COMPLETED


def test_a_retry_repeats_no_step_whose_late_result_the_new_code_cannot_load(code, deploy):
    body = "await asyncio.gather(step(slowly), step(send_meanwhile))"
    outside.faults.add("send")
    run = deploy(code(body))["ann"].reply.start()
    reaches(run, "failed")
    outside.faults.clear()
    outside.release("busy")
    until(lambda: [("completed", True)] in attempts(run))
    deploy(code(body, field="words"))
    run.retry()
    assert (ending(run), outside.notes) == (COMPLETED, [("slowly",)])


def test_a_trial_that_exceeds_turn_timeout_s_leaves_the_run_as_it_was(code, deploy):
    run = begin(deploy(code("await go()")))
    new = code("await go()")
    (left,) = deploy(new, migrate=new.hang, turn_timeout_s=0.3).move_runs(run).left
    assert left.state != "paused", left.error


def test_a_signal_from_a_program_that_has_yet_to_deploy_does_no_harm(island, code, deploy):
    run = begin(deploy(code("await go()")))
    run.signal("go", code("await go()", field="words").Answer("new"))
    island.advance(0)
    assert run.status().state == "waiting", run.status().error


@pytest.mark.parametrize("migrates", [False, True])
def test_a_continuation_that_new_code_cannot_take_can_be_pinned(code, deploy, migrates):
    body = "await go()", "if rounds: context().continue_as_new(rounds - 1)"
    run = begin(deploy(code(*body, parameters="rounds")), 1)
    new = code(*body, parameters="rounds, tone")
    deploy(new, migrate=new.add_ten if migrates else None)
    run.signal("go")
    assert ending(run)[0] == "paused"
    assert run.pin() == 1


def test_a_query_does_not_take_the_retry_from_a_failed_run(code, deploy):
    outside.faults.add("send")
    run = deploy(code("await step(ask)", "await step(send)"))["ann"].reply.start()
    reaches(run, "failed")
    outside.faults.clear()
    new = code("await step(other)", "await step(send)", ask="other")
    assert deploy(new, migrate=new.add_ten)["ann"].seen() == 10
    run.retry()
    assert ending(run) == COMPLETED


def test_a_failed_run_whose_actor_was_deleted_can_be_retried_with_its_code(code, deploy):
    outside.faults.add("send")
    run = deploy(code("await step(ask)", "await step(send)"))["ann"].reply.start()
    reaches(run, "failed")
    outside.faults.clear()
    deploy(code("await step(other)", "await step(send)", ask="other")).delete("ann")
    run.retry()
    assert ending(run) == COMPLETED


def test_the_result_of_a_newer_child_does_not_pause_its_pinned_parent(code, deploy):
    body = "await go()", "await step(context().island.actors('chats')['bob'].child)"
    run = begin(deploy(code(*body)))
    chats = deploy(code(*body, field="words"))
    run.signal("go")
    (child,) = until(lambda: [each for each in chats.runs("waiting") if each.key == "bob"])
    chats.run("bob", child.id).signal("go")
    assert ending(run)[0] != "paused"


def test_a_newer_program_can_read_the_result_of_a_pinned_run(code, deploy):
    body = "await go()", "context().emit(Answer('so far'))", "return Answer('yes')"
    run = begin(deploy(code(*body)))
    chats = deploy(code(*body, field="words"))
    run.signal("go")
    assert ending(run) == COMPLETED
    assert "so far" in str(chats.runs()[0].latest_output)
    assert run.result(SOON_S).text == "yes"


def test_moves_that_do_not_fit_leave_a_parent_and_its_child_alone(code, deploy):
    wait = "await step(context().island.actors('chats')['bob'].child)"
    chats = deploy(code("await step(ask)", wait))
    run = chats["ann"].reply.start()
    (child,) = until(lambda: chats.runs("waiting"))
    deploy(code("await step(other)", wait, ask="other"))
    for _ in range(6):
        assert chats.move_runs(run).left
    chats.run("bob", child.id).signal("go")
    assert (ending(run), len(chats.runs())) == (COMPLETED, 2)


def test_a_dead_signal_can_be_revived_after_a_move(code, deploy):
    body = "return (await go()).words"
    run = begin(deploy(code(body)))
    new = code(body, field="words")
    chats = deploy(new)
    run.signal("go", new.Answer("new"))
    until(chats.dead)
    assert (chats.move_runs(run).moved, chats.revive(), run.result(SOON_S)) == (1, 1, "new")


def test_a_method_that_retries_a_run_of_its_actor_does_not_wait_for_itself(code, deploy):
    outside.faults.add("send")
    run = deploy(code("await step(send)"))["ann"].reply.start()
    reaches(run, "failed")
    outside.faults.clear()
    deploy(code("await step(send)", field="words"), turn_timeout_s=30)["ann"].mend(run)
    assert ending(run) == COMPLETED


PAYMENTS = """
import enum, typing

class Payment(typing.NamedTuple):
    {first}: str
    {second}: str

class Role(enum.Enum):
    {first} = 1
    {second} = 2

def value():
    return Payment(payer="ann", payee="bob"), Role.payer

class Chat:
    def plain(self):
        return value()

    @workflow(pinned=True)
    async def child(self):
        return value()

    @workflow(pinned=True)
    async def reply(self, source):
        got = await go()
        if source != "signal":
            got = await step(getattr(context().island.actors("chats")["bob"], source))
        return got[0].payer, got[1].name
"""


@pytest.mark.parametrize("source", ["signal", "child", "plain"])
def test_a_pinned_run_matches_the_fields_of_newer_values_by_name(program, deploy, source):
    run = begin(deploy(program(PAYMENTS.format(first="payer", second="payee"))), source)
    new = program(PAYMENTS.format(first="payee", second="payer"))
    deploy(new)
    run.signal("go", new.value())
    assert ending(run) == COMPLETED
    assert run.result() == ("ann", "payer")


def test_a_move_does_not_wait_for_space_on_a_full_island(island, code, deploy):
    body = "await asyncio.sleep(1)", "await step(ask)"
    run = begin(deploy(code(*body)))
    chats = deploy(code(*body, field="words"))
    island.map("ballast").put("a", bytes(3 << 20))
    island.set_quota(1 << 20)
    island.advance(1_000)
    result = chats.move_runs(run, timeout_s=5)
    assert result.moved + len(result.left) == 1


def test_a_retry_names_no_version_for_a_run_that_may_pause_again(program, deploy):
    source = SOURCE.replace("(pinned=True)", "")

    def code(step):
        body = f"        await step({step})\n        await go()"
        return program(source.format(body=body, field="text", parameters="", ask=step))

    run = begin(deploy(code("ask")))
    deploy(code("other"))
    run.signal("go")
    reaches(run, "paused")
    assert run.retry() is None
