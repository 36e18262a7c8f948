"""Log records say which actor, run and step they come from."""

import asyncio
import logging
import sys
from uuid import UUID

import pytest

from paxos_ray import context, step, testing, workflow
from paxos_ray.durable.runtime.observability.log_records import show_attributes
from paxos_ray.island.run_logs import log_sources
from tests.support.soon import SOON_S, until

log = logging.getLogger("shop")


def pay():
    log.warning("paying")
    if context().attempt == 1:
        raise ValueError("busy")


async def mail():
    await asyncio.to_thread(log.warning, "mailing")


class Order:
    def note(self, text, **extra):
        log.warning(text, extra=extra)

    @workflow
    async def place(self, detached=False):
        log.warning("placing")
        await step.options(attempts=2, pause_s=0, detached=detached)(pay)
        await step(mail)

    @workflow
    async def delegate(self):
        await step(context().actors["child"].place)

    @workflow
    async def wait(self):
        log.warning("waiting")
        await context().receive("go")
        log.warning("going")


@pytest.fixture
def island():
    with testing.island() as island:
        yield island


@pytest.fixture
def orders(island):
    return island.actors("orders", Order, hosts=1)


def live(caplog):
    return [each for each in caplog.records if not each.paxos_mark.endswith("-replay")]


@pytest.mark.parametrize("detached", [False, True])
def test_records_name_the_actor_the_run_and_the_attempt(orders, caplog, detached):
    run = orders[7].place.options(run_id="r", tenant="acme").start(detached)
    run.result(SOON_S)
    paying, mailing = (each.id for each in run.steps())
    assert [(each.message, each.paxos_step, each.paxos_attempt) for each in live(caplog)] == [
        ("placing", "", 0),
        ("paying", paying, 1),
        ("paying", paying, 2),
        ("mailing", mailing, 1),
    ]
    assert {(r.paxos_group, r.paxos_key, r.paxos_run, r.paxos_mark) for r in live(caplog)} == {
        ("orders", "7", "r", log_sources(run).mark)
    }
    assert {each.paxos_tenant for each in caplog.records} == {"acme"}


def test_each_attribute_has_one_type(orders, caplog):
    orders[7].place()
    orders["a"].note("inside")
    log.warning("outside")
    types = {(name, type(value)) for each in caplog.records for name, value in vars(each).items()}
    others = {name: kind for name, kind in types if name.startswith("paxos_") and kind is not str}
    assert others == {"paxos_attempt": int}
    assert ("paxos_attempt", str) not in types


def test_a_tenant_reaches_children_but_not_the_next_work_of_its_actor(orders, caplog):
    orders["a"].delegate.options(tenant="acme").start().result(SOON_S)
    assert {each.paxos_tenant for each in caplog.records} == {"acme"}
    caplog.clear()
    orders["a"].note("plain")
    orders["a"].place()
    assert {each.paxos_tenant for each in caplog.records} == {""}


def test_a_plain_method_has_no_run_and_other_code_no_actor(orders, caplog):
    orders[UUID(int=1)].note("inside")
    orders["a\n\x1b[2J"].note("odd")
    log.warning("outside")
    assert [(each.paxos_group, each.paxos_key, each.paxos_run) for each in caplog.records] == [
        ("orders", str(UUID(int=1)), ""),
        ("orders", "a\\n\\x1b[2J", ""),
        ("", "", ""),
    ]


def test_extra_and_a_later_record_factory_keep_working(orders, caplog, request):
    factory = logging.getLogRecordFactory()
    request.addfinalizer(lambda: logging.setLogRecordFactory(factory))
    logging.setLogRecordFactory(logging.LogRecord)
    orders["a"].note("own", paxos_key="mine", run="other")
    (record,) = caplog.records
    assert (record.paxos_group, record.paxos_key, record.run) == ("orders", "mine", "other")


def test_a_replay_marks_its_records(island, orders, caplog):
    run = orders["a"].wait.start()
    until(lambda: run.status().state == "waiting")
    island.kill_hosts()
    run.signal("go")
    run.result(SOON_S)
    assert [each.message for each in live(caplog)] == ["waiting", "going"]
    assert f"{log_sources(run).mark}-replay" in {each.paxos_mark for each in caplog.records}


def test_runs_with_the_same_id_have_different_marks(orders, caplog):
    for key in "aab":
        run = orders[key].place.options(run_id="r").start()
        run.result(SOON_S)
        run.delete()
    assert len({each.paxos_mark for each in live(caplog)}) == 3


@pytest.mark.parametrize(
    ("format", "ending"),
    [
        (None, "one\x1b[2J\ntwo\noutside\n"),
        (logging.BASIC_FORMAT, " orders['a'] -- one\\x1b[2J\n    two\nWARNING:shop:outside\n"),
        ("<%(paxos_key)s> %(message)s", "<a> one\x1b[2J\ntwo\n<> outside\n"),
    ],
)
def test_the_attributes_are_shown_unless_a_format_was_chosen(
    orders, capsys, monkeypatch, tmp_path, format, ending
):
    monkeypatch.setattr(logging.StreamHandler, "format", logging.StreamHandler.format)
    show_attributes.__wrapped__()
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(format and logging.Formatter(format))
    with (tmp_path / "own").open("w") as file:
        monkeypatch.setattr(log, "handlers", [handler, logging.StreamHandler(file)])
        orders["a"].note("one\x1b[2J\ntwo")
        log.warning("outside")
    assert capsys.readouterr().err.endswith(ending)
    assert (tmp_path / "own").read_text() == "one\x1b[2J\ntwo\noutside\n"


def test_the_attributes_are_shown_without_any_handler(orders, capsys, monkeypatch):
    monkeypatch.setattr(logging.StreamHandler, "format", logging.StreamHandler.format)
    monkeypatch.setattr(log, "propagate", False)
    show_attributes.__wrapped__()
    run = orders[7].place.options(run_id="r", tenant="acme").start()
    run.result(SOON_S)
    origin = f"orders[7] run='r' tenant='acme' mark={log_sources(run).mark}"
    assert f" WARNING shop {origin} -- placing\n" in capsys.readouterr().err
