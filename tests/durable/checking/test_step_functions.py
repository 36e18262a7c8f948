"""A step does not get the outcome of another function of the same name."""

import sys
from types import ModuleType

import pytest

from paxos_ray import check_runs
from paxos_ray.durable.workflows import journal
from tests.durable import outside
from tests.durable.checking.programs import HEAD
from tests.durable.runs import reaches
from tests.support.soon import SOON_S, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::paxos_ray.testing.UnheardError"),
]

CHANNEL = """
import functools, logging
log = logging.getLogger(__name__)
CHANNEL = {!r}

def send(user):
    log.debug("sending")
    return note(CHANNEL.lower(), user)

@functools.cache
def cached(user): return send(user)

class Client:
    def post(self, user): return send(user)
    def __call__(self, user): return send(user)
    @staticmethod
    def push(user): return send(user)
"""
SOURCE = """
import functools, cmath, math, {module} as channel
from {module} import send

def call(function, user): return function(user)
def verify():
    from tests.durable import outside
    assert not outside.faults

def migrate(shop): shop.is_migrated = True

class Shop:
    @workflow
    async def notify(self):
        {body}
        await step(verify)
        return await go()
"""
SEND = "await step(channel.send, 'ann')"
FORMS = [
    SEND,
    "await step(functools.partial(send, 'ann'))",
    "await step(lambda: send('ann'))",
    "await step(lambda: channel.send('ann'))",
    "await step(call, send, 'ann')",
    "await step(channel.cached, 'ann')",
    "await step(channel.Client().post, 'ann')",
    "await step(channel.Client(), 'ann')",
    "await step(channel.Client.push, 'ann')",
]


@pytest.fixture
def release(program, monkeypatch):
    """The class that sends with this `module`, whose code differs only in its `channel`."""

    def release(module, channel, body=SEND, more=""):
        monkeypatch.setitem(sys.modules, module, ModuleType(module))
        exec(HEAD + more + CHANNEL.format(channel), vars(sys.modules[module]))
        return program(more + SOURCE.format(module=module, body=body)).Shop

    return release


@pytest.fixture(params=[1, 3, journal.VERSION], ids=["0.9", "0.13", "present"])
def any_journal(request, monkeypatch):
    monkeypatch.setattr(journal, "VERSION", request.param)


def begin(island, cls, state="waiting"):
    run = island.actors("shops", cls, hosts=1)["a"].notify.start()
    reaches(run, state)
    return run


def error_with(island, run, cls, **options):
    """Deploy a class, and wake the run. The check must have foreseen its error."""
    check = check_runs(island.actors("shops"), cls, **options)
    version = run.status().version
    island.actors("shops", cls, **options)
    run.signal("wake")
    until(lambda: run.status().state == "paused" or run.status().version > version)
    island.advance(0)
    error = run.status().error
    assert [each.error for each in check.problems] == ([error] if error else [])
    return error or ""


@pytest.mark.parametrize("body", FORMS)
def test_a_function_can_move_but_not_be_replaced(island, release, body):
    run = begin(island, release("emails", "mail", body))
    assert not error_with(island, run, release("letters", "mail", body))
    error = error_with(island, run, release("sms", "sms", body))
    assert "letters." in error
    assert "sms." in error
    run.pin()
    run.signal("go", 1)
    assert (run.result(SOON_S), outside.notes) == (1, [("mail", "ann")])


def test_a_function_can_change_and_move_in_turn(island, release, any_journal):
    run = begin(island, release("emails", "mail"))
    for module, channel in ("emails", "html"), ("letters", "html"), ("letters", "text"):
        assert not error_with(island, run, release(module, channel))
        island.kill_hosts()
    new = release("sms", "sms")
    assert "sms.send" in error_with(island, run, new, migrate=sys.modules["shop"].migrate)


def test_a_moved_function_can_import_what_was_next_to_it(island, release):
    run = begin(island, release("emails", "mail"))
    moved = release("letters", "mail", more="from emails import CHANNEL")
    assert not error_with(island, run, moved)


def test_two_functions_of_one_name_cannot_change_places(island, release, any_journal):
    release("sms", "sms")
    body = "for each in {}: await step(each.send, 'ann')"

    def sending(order):
        return release("emails", "mail", body.format(order), "import sms")

    run = begin(island, sending("channel, sms, channel"))
    assert not error_with(island, run, sending("list((channel, sms, channel))"))
    assert "sms.send" in error_with(island, run, sending("channel, channel, sms"))


def test_functions_of_libraries_differ(island, release):
    run = begin(island, release("emails", "mail", "await step(cmath.sqrt, 1)"))
    new = release("emails", "mail", "await step(math.sqrt, 1)")
    assert "cmath.sqrt" in error_with(island, run, new)


def test_a_step_with_a_key_can_have_any_function(island, release):
    body = "await step.options(key='notify')(send, 'ann')"
    run = begin(island, release("emails", "mail", body))
    assert not error_with(island, run, release("sms", "sms", body))


def test_a_retry_can_replace_only_a_function_that_runs_again(island, release):
    outside.faults.add("verify")
    run = begin(island, release("emails", "mail"), "failed")
    outside.faults.clear()
    island.actors("shops", release("sms", "sms"))
    run.retry()
    island.advance(0)
    assert "emails.send" in (run.status().error or "")
    run.retry(from_step="send")
    reaches(run, "waiting")
    island.kill_hosts()
    run.signal("go", 1)
    assert (run.result(SOON_S), outside.notes) == (1, [("mail", "ann"), ("sms", "ann")])


def test_a_pinned_run_does_not_move_to_another_function(island, release, any_journal):
    run = begin(island, release("emails", "mail"))
    run.pin()
    (left,) = island.actors("shops", release("sms", "sms")).move_runs(1).left
    assert "sms.send" in left.misfit
    assert island.actors("shops", release("letters", "mail")).move_runs(1).moved == 1


def test_a_global_instance_can_be_renamed_or_changed_but_not_replaced(island, release):
    def with_sender(name, address):
        more = f"""
class Sender:
    def __init__(self, address): self.address = address
    def send(self, user): note(self.address, user)
{name} = Sender({address!r})
"""
        return release("channels", "any", f"await step({name}.send, 'ann')", more)

    run = begin(island, with_sender("emails", "smtp"))
    assert not error_with(island, run, with_sender("emails", "smtps"))
    assert not error_with(island, run, with_sender("letters", "smtps"))
    error = error_with(island, run, with_sender("sms", "gsm"))
    assert "letters" in error and "sms" in error
