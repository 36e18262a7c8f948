"""The live page's actions and their commands. `--rewrite` updates the picture in the docs."""

import json
import shlex
import subprocess
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

import paxos_ray
from paxos_ray import step
from paxos_ray.cli import cluster, folders, secret
from paxos_ray.cli.commands import ui
from paxos_ray.cli.exit_codes import Exit
from paxos_ray.cli.ui import actions as ui_actions
from paxos_ray.cli.ui.actions import command_line
from paxos_ray.cli.ui.live import live_endpoints
from paxos_ray.cli.ui.server import PageServer
from paxos_ray.cli.ui.sheets import PAGE_ROWS
from paxos_ray.machines.actors.methods import fetch_methods
from paxos_ray.machines.actors.store import ActorStore
from tests.cli.refunds import reaches
from tests.cli.ui.browsing import Keys, has_focus, press, save_picture, set_screen, text_of, until
from tests.shown import ROOT
from tests.support import soon
from tests.support.soon import SOON_S

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patient_page")]

TARGET = {"island": "shop", "object": "orders", "key": "text:ann", "run": "order-17"}


def reserve():
    return paxos_ray.context().island.counter("reserved").increment()


def charge():
    if not paxos_ray.context().island.counter("funds").value():
        raise ValueError("the card was declined")


def reserve_and_charge():
    reserve()
    charge()


class Order:
    @paxos_ray.workflow
    async def place(self):
        await step(reserve)
        await step(charge)

    @paxos_ray.workflow
    async def express(self):
        await step(reserve_and_charge)

    @paxos_ray.workflow
    async def approve(self, count=1):
        return [await paxos_ray.context().receive("approval") for _ in range(count)]

    @paxos_ray.workflow(pinned=True)
    async def pinned(self):
        await step(charge)

    @paxos_ray.workflow
    async def delegate(self, method, *args):
        getattr(paxos_ray.context().actors[f"{paxos_ray.context().key}+"], method).send(*args)

    def bill(self):
        charge()


def deploy(island):
    island.counter("funds")
    island.counter("reserved")
    island.actors("orders", Order, attempts=1, hosts=1)
    return island


@pytest.fixture
def embedded(tmp_path, monkeypatch):
    monkeypatch.setattr(secret, "_candidates", [])
    monkeypatch.setattr(secret, "path", None)
    island = paxos_ray.embed("shop", storage=tmp_path)
    with folders.opened(str(tmp_path)):
        yield deploy(island)
    island.shutdown()


@pytest.fixture
def act(embedded):
    endpoint = live_endpoints(folders.islands, allow_actions=True)["act"]
    return lambda action, **inputs: endpoint(action=action, **TARGET | inputs)


def start(island, method, state, *args, key="ann", id="order-17"):
    bound = getattr(island.actors("orders")[key], method)
    return reaches(bound.options(run_id=id).start(*args), state)


def recorded(island):
    events = [event for event in island.events() if event.kind == "page_action"]
    return [event.text.removeprefix("The live page was used to ") for event in events]


class User:
    def __init__(self, browser, url):
        self.browser = browser
        self.url = url

    def open(self, route):
        self.browser.get(f"{self.url}&object=orders&{route}")

    def sees(self, text, selector="dialog"):
        until(self.browser, lambda: text in text_of(self.browser, selector))

    def click(self, label, tag="button"):
        self.find(f"//{tag}[.='{label}' and not(@disabled)]").click()

    def find(self, path):
        until(self.browser, lambda: self.browser.find_elements("xpath", path))
        return self.browser.find_element("xpath", path)

    def confirm(self, label, message):
        self.click(label)
        self.sees(message, "dialog [role=status]")
        self.click("Close")


@contextmanager
def user_of(browser, island, allow_actions=True):
    endpoints = live_endpoints(lambda: [island.name], allow_actions=allow_actions)
    with PageServer("index.html", endpoints).in_background() as server:
        yield User(browser, f"{server.url}#island={island.name}")


def check_all_actions(island, browser):
    orders = island.actors("orders")
    failed = start(island, "place", "failed")
    approval = start(island, "approve", "waiting", key=7)
    unwanted = start(island, "approve", "waiting", key="bob")
    for key in "xyz":
        orders[key].bill.send()
    soon.until(lambda: len(orders.dead()) == 3)
    island.counter("funds").increment()
    with user_of(browser, island) as user:
        user.open("view=runs&key=text:ann&run=order-17")
        user.click("Retry…")
        user.sees("Completed steps will not run again")
        press(browser, Keys.ESCAPE)
        until(browser, lambda: not text_of(browser, "dialog"))
        assert failed.status().state == "failed"
        user.click("Retry…")
        user.find("//select").send_keys("1")
        user.sees("--from-step")
        user.confirm("Retry run", "being retried")
        user.sees("completed", ".facts")
        assert island.counter("reserved").value() == 2
        assert not text_of(browser, ".action")

        user.open("view=runs&key=integer:7&run=order-17")
        user.click("Send signal…")
        user.find("//input[@name='value']").send_keys('[false, "a/%0041"')
        user.sees("is not a value")
        assert not user.find("//button[.='Send signal']").is_enabled()
        press(browser, "]")
        user.sees("will receive [False, 'a/%0041']")
        user.confirm("Send signal", "Sent the signal")
        assert approval.result(SOON_S) == [[False, "a/%0041"]]

        user.open("view=runs&key=text:bob&run=order-17")
        user.sees("bob", "td")
        user.click("Cancel run…")
        user.click("Force", "span")
        user.sees("--force")
        user.confirm("Cancel run", "Cancellation requested")
        reaches(unwanted, "cancelled")

        user.open("view=objects")
        user.sees("Retry all…", ".action")
        user.click("Retry…")
        user.confirm("Retry message", "Queued 1 message ")
        user.click("Retry all…")
        user.confirm("Retry all messages", "Queued 2 messages")
        user.sees("No dead messages", "main")
    assert recorded(island) == [
        f"retry run number {failed.status().number} of orders.place from a step.",
        f"send a signal to run number {approval.status().number} of orders.approve.",
        f"forcibly cancel run number {unwanted.status().number} of orders.approve.",
        "retry dead message 1 to orders.",
        "retry all dead messages to orders.",
    ]


def test_all_actions_on_an_embedded_island(embedded, browser):
    check_all_actions(embedded, browser)


def test_all_actions_on_ray(name, browser, request):
    island = paxos_ray.launch(name, 3)
    request.addfinalizer(island.shutdown)
    check_all_actions(deploy(island), browser)


def test_a_rejected_action_shows_its_error_and_records_nothing(embedded, browser, request):
    run = start(embedded, "place", "failed")
    secret.attach("shop")
    folders.current.path = "/srv/shop/state"  # the address in the picture
    with user_of(browser, embedded) as user:
        user.open("view=runs&key=text:ann&run=order-17")
        user.click("Retry…")
        user.find("//select").send_keys("1")
        user.sees("--from-step")
        if request.config.getoption("--rewrite"):
            set_screen(browser, 1100, 620)
            save_picture(browser, ROOT / "docs" / "retry.png")
        embedded.counter("funds").increment()
        run.retry()
        reaches(run, "completed")
        user.click("Retry run")
        user.sees("completed", "dialog .notice.bad")
    assert recorded(embedded) == []


def test_a_read_only_page_copies_a_working_command(embedded, browser, program):
    run = start(embedded, "place", "failed", key=-7, id="it's $HOME")
    embedded.counter("funds").increment()
    browser.execute_cdp_cmd(
        "Browser.grantPermissions",
        {"permissions": ["clipboardReadWrite", "clipboardSanitizedWrite"]},
    )
    with user_of(browser, embedded, allow_actions=False) as user:
        user.open("view=runs&key=integer:-7&run=it's $HOME")
        user.click("Copy")
        command = soon.until(
            lambda: browser.execute_script("return navigator.clipboard.readText()")
        )
        assert command == text_of(browser, ".command code")
        user.click("Options…")
        user.sees("read-only")
        assert text_of(browser, "dialog footer") == "Close"
    result = program(*shlex.split(command)[1:])
    assert result.code == 0, result.err
    reaches(run, "completed")
    assert embedded.counter("reserved").value() == 1


def test_requests_are_pending_while_no_program_runs(embedded, browser, tmp_path, request):
    start(embedded, "approve", "waiting")
    embedded.shutdown()
    with user_of(browser, embedded) as user:
        user.open("view=runs&key=text:ann&run=order-17")
        user.sees("No program", ".freshness")
        user.click("Send signal…")
        user.find("//input[@name='value']").send_keys('"yes"', Keys.ENTER)
        user.sees("Sent the signal")
        user.click("Close")
        user.click("Cancel run…")
        user.sees("Equivalent command")
        press(browser, Keys.ENTER)
        user.sees("Cancellation requested")
        user.sees("cancellation, 1 signal", ".facts")
        island = paxos_ray.embed("shop", storage=tmp_path)
        request.addfinalizer(island.shutdown)
        deploy(island)
        user.sees("Took", ".facts")
        assert "Pending" not in text_of(browser, ".facts")
        press(browser, Keys.ENTER)  # closes the dialog, whose button is gone
        until(browser, lambda: has_focus(browser, ".trail"))


def test_requests_are_pending_behind_a_long_backlog(embedded, monkeypatch):
    def pending():
        return sheet("shop", "orders", key="text:ann", run="order-17")["sheet"]["facts"]["Pending"]

    start(embedded, "approve", "waiting")
    embedded.shutdown()
    monkeypatch.setattr(fetch_methods, "LOAD_BYTES", 1)  # a page of mail has one message
    sheet = live_endpoints(folders.islands)["sheet"]
    run = secret.attach("shop").actors("orders").run("ann", "order-17")
    for _ in range(PAGE_ROWS + 2):
        run.signal("approval")
    assert pending() == f"over {PAGE_ROWS} signals"
    run.cancel()
    assert pending() == f"cancellation, over {PAGE_ROWS} signals"
    monkeypatch.delitem(ActorStore._queries, "actors.pending")  # as in the previous release
    assert pending().startswith("unknown")


def test_a_pending_cancellation_is_recorded_again_only_with_new_options(embedded, act):
    start(embedded, "approve", "waiting")
    embedded.shutdown()
    for options in ({}, {"children": "on"}, {"force": "on"}):
        assert act("cancel", **options)["message"] == "Cancellation requested."
        assert "already pending" in act("cancel", **options)["message"]
    assert len(recorded(secret.attach("shop"))) == 3


def test_cancelling_an_ended_run_is_recorded_only_if_it_matters(embedded, act):
    run = start(embedded, "approve", "waiting")
    run.cancel()
    reaches(run, "cancelled")
    assert "nothing changed" in act("cancel", children="on")["message"]
    assert recorded(embedded) == []
    start(embedded, "place", "failed", id="declined")
    act("cancel", run="declined")
    (event,) = recorded(embedded)
    assert "had already failed" in event


def test_cancelling_an_ended_family_is_recorded_only_while_a_member_is_open(embedded, act):
    start(embedded, "delegate", "completed", "delegate", "approve")
    orders = embedded.actors("orders")
    soon.until(lambda: [run.state for run in orders.runs()].count("completed") == 2)
    soon.until(lambda: list(orders.runs(state="waiting")))
    assert "open descendants" in act("cancel", children="on")["message"]
    soon.until(lambda: list(orders.runs(state="cancelled")))
    assert "nothing changed" in act("cancel", children="on")["message"]
    assert len(recorded(embedded)) == 1


def test_a_retry_that_is_confirmed_twice_is_recorded_twice(embedded, act):
    run = start(embedded, "place", "failed")
    for _ in range(2):
        act("retry", request_id="a")
        reaches(run, "failed")
    assert len(recorded(embedded)) == 2


def test_a_retry_or_its_replay_is_not_a_problem(embedded):
    run = start(embedded, "place", "failed")
    embedded.counter("funds").increment()
    run.retry()
    reaches(run, "completed")
    assert "resume" in [event.kind for event in run.history().events]
    sheet = live_endpoints(folders.islands)["sheet"](**TARGET, choice="problems")["sheet"]
    assert [row["name"] for row in sheet["timeline"]["rows"]] == ["charge"]


def test_a_repeated_request_sends_one_signal_and_records_no_user_data(embedded, act):
    run = start(embedded, "approve", "waiting", 2)
    for request_id in "aab":
        act("signal", signal="approval", value=f"private {request_id}", request_id=request_id)
    assert run.result(SOON_S) == ["private a", "private b"]
    assert len(recorded(embedded)) == 2
    events = repr([event for event in embedded.events() if event.kind == "page_action"])
    assert not any(text in events for text in ("private", "approval", "ann", "order-17"))


def test_invalid_actions_change_nothing(embedded, act):
    run = start(embedded, "approve", "waiting")
    with pytest.raises(ValueError, match="true in Python"):
        act("signal", signal="approval", value="false")
    with pytest.raises(ValueError, match="waiting"):
        act("retry")
    with pytest.raises(LookupError, match="no action"):
        act("delete")
    with pytest.raises(LookupError, match="has no island"):
        live_endpoints(list, allow_actions=True)["act"](action="revive", island="shop")
    assert (run.status().state, recorded(embedded)) == ("waiting", [])


def test_a_retry_past_held_keys_asks_for_a_choice(embedded, act):
    start(embedded, "express", "failed")
    with pytest.raises(ValueError, match="1 call of 'reserved'"):
        act("retry", from_step="reserve_and_charge")
    assert recorded(embedded) == []
    act("retry", from_step="reserve_and_charge", keys="--new-keys")
    soon.until(lambda: embedded.counter("reserved").value() == 2)


def test_a_retry_returns_the_warnings_of_its_command(embedded, act, monkeypatch):
    monkeypatch.setattr("paxos_ray.durable.workflows.journal.VERSION", 4)
    start(embedded, "express", "failed")
    (warning,) = act("retry", from_step="reserve_and_charge")["warnings"]
    assert "will not be made again" in warning


def test_a_timeout_is_reported_and_recorded_as_uncertain(embedded, act, monkeypatch):
    def time_out(*_, **__):
        raise paxos_ray.TimedOut("no response")

    start(embedded, "approve", "waiting")
    monkeypatch.setattr(paxos_ray.Run, "cancel", time_out)
    with pytest.raises(TimeoutError, match="may still take effect"):
        act("cancel")
    assert recorded(embedded)[0].endswith("did not confirm it.")


def test_an_unrecorded_action_warns(embedded, act, monkeypatch):
    start(embedded, "approve", "waiting")
    monkeypatch.setattr(ui_actions, "record_page_action", lambda *_: False)
    assert "could not be recorded" in json.dumps(act("cancel"))


def test_an_action_and_its_event_survive_until_the_program_starts(embedded, act, tmp_path, request):
    start(embedded, "place", "failed")
    embedded.counter("funds").increment()
    embedded.shutdown()
    assert "No program is running" in json.dumps(act("retry"))
    island = paxos_ray.embed("shop", storage=tmp_path)
    request.addfinalizer(island.shutdown)
    reaches(deploy(island).actors("orders").run("ann", "order-17"), "completed")
    assert len(recorded(island)) == 1
    run = start(island, "approve", "waiting", id="later")
    assert act("cancel", run="later")["warnings"] == []
    reaches(run, "cancelled")


def test_a_pinned_run_can_keep_its_code(embedded, act):
    class NewOrder(Order):
        def refund(self):
            pass

    run = start(embedded, "pinned", "failed")
    embedded.actors("orders", NewOrder, attempts=1, hosts=1)
    dialog = live_endpoints(folders.islands)["dialog"](action="retry", **TARGET)
    assert "may move from pinned code" in dialog["inputs"][-1]["hint"]
    assert "version 1" in act("retry", keep_version="on")["message"]
    reaches(run, "failed")
    act("retry")
    soon.until(lambda: run.status().version == 2)


def test_messages_to_objects_get_the_checks_of_their_command(embedded):
    act = live_endpoints(folders.islands, allow_actions=True)["act"]
    with pytest.raises(ValueError, match="no dead message to an object has the ID 5"):
        act(action="revive", island="shop", message="5")
    assert "0 messages" in act(action="revive", island="shop")["message"]
    assert recorded(embedded) == []
    embedded.shutdown()
    soon.until(lambda: folders.lacks_program("shop"))
    with pytest.raises(ValueError, match="needs the program"):
        act(action="revive", island="shop")


@pytest.mark.parametrize("island", [[], ["shop"]])
def test_only_the_flag_enables_actions(island, program, tmp_path, monkeypatch):
    served = []
    monkeypatch.setattr(ui, "_serve", lambda _, endpoints, __: served.append("act" in endpoints))
    monkeypatch.setattr(secret, "attach", lambda name: SimpleNamespace(name=name))
    program("ui", *island, "--address", tmp_path)
    program("ui", *island, "--address", tmp_path, "--allow-actions")
    assert served == [False, True]
    assert program("ui", tmp_path, "--allow-actions").code == Exit.USAGE


def test_commands_are_complete_and_survive_a_shell(tmp_path, monkeypatch):
    monkeypatch.setattr(cluster, "last_used", "127.0.0.1:6379")
    monkeypatch.setattr(secret, "path", tmp_path)
    keys = ["", "it's $HOME", "a\n\x1b[0m\u202e'\\é1"]
    line = command_line("runs retry", keys, [])
    assert line.isprintable()
    output = subprocess.check_output(["bash", "-c", f"printf '%s|' {line}"], text=True)
    prefix = f"paxos-ray|--secret-file|{tmp_path}|runs|retry"
    assert output == "|".join([prefix, *keys, "--address|127.0.0.1:6379|"])


@pytest.mark.parametrize("is_paused", [False, True])
def test_the_suggested_cancellation_is_forced_only_for_a_paused_run(embedded, program, is_paused):
    def order_class(steps):
        class Order:
            @paxos_ray.workflow
            async def approve(self):
                for function in steps:
                    await step(function)
                await paxos_ray.context().receive("approval")

        return Order

    embedded.actors("orders", order_class([reserve]))
    run = start(embedded, "approve", "waiting")
    if is_paused:
        embedded.actors("orders", order_class([charge]))
        run.signal("approval")
        reaches(run, "paused")
    endpoints = live_endpoints(folders.islands)
    _, force = endpoints["dialog"](action="cancel", **TARGET)["inputs"]
    command = endpoints["sheet"](**TARGET)["commands"]["cancel"]
    assert bool(force["value"]) == ("--force" in command) == is_paused
    assert program(*shlex.split(command)[1:]).code == 0
    reaches(run, "cancelled")
