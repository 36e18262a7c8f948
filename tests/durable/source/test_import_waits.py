"""Work waits for an import that is slow or fails, and continues by itself."""

import sys
import threading
from types import SimpleNamespace

import pytest

from paxos_ray.durable.runtime import import_waits, service
from paxos_ray.durable.runtime.replay import earlier_code
from tests.durable.runs import reaches
from tests.support.soon import SOON_S, until

CONNECT = "import sys; sys.database.connect(__name__)\n"

ORDERS = """
import paxos_ray

def make():
    from shop.late import Row
    return Row()

class Note:
    def __init__(self, number):
        self.number = number

def note(value):
    pass

class Order:
    count = 0
    def fill(self):
        self.row = make()
    def add(self):
        self.count += 1
        return self.count

    @paxos_ray.workflow
    async def place(self):
        await paxos_ray.step(make)
        await paxos_ray.context().receive("go")
        return {release}

    @paxos_ray.workflow
    async def listen(self):
        try:
            return type(await paxos_ray.context().receive("go")).__name__
        except Exception:
            return "an error"

    @paxos_ray.workflow
    async def compare(self):
        await paxos_ray.step(note, Note(sys.database.number))
        await paxos_ray.context().receive("go")
"""


@pytest.fixture
def database(monkeypatch):
    """The application's modules connect to it while they are imported."""

    def connect(module):
        database.clients.append(module)
        database.answers.wait(SOON_S)
        if database.is_down:
            raise ConnectionError("the database is down")

    database = SimpleNamespace(connect=connect, is_down=False, clients=[], number=1)
    database.answers = threading.Event()
    database.answers.set()
    monkeypatch.setattr(sys, "database", database, raising=False)
    for module in (import_waits, earlier_code):
        monkeypatch.setattr(module, "FIRST_DELAY_S", 0.05)
    return database


@pytest.fixture
def release(database, island, project):
    def release(number):
        files = {
            "shop/orders.py": CONNECT + ORDERS.format(release=number),
            "shop/late.py": CONNECT + "class Row: pass",
            "shop/test.txt": str(project.folder),  # no other test has imported these files
        }
        return island.actors("orders", project.release(files).Order, source=True, attempts=1)

    return release


def pinned_to_earlier(release):
    run = release(1)["a"].place.start()
    reaches(run, "waiting")
    run.pin()
    return run, release(2)


@pytest.mark.parametrize("moves", [False, True])
def test_a_pinned_run_waits_for_its_version_or_moves(release, database, moves):
    run, orders = pinned_to_earlier(release)
    database.is_down = True
    run.signal("go")
    status = repr(reaches(run, "paused"))
    if moves:
        database.connect = lambda module: module.startswith("shop") or 1 / 0  # the earlier fails
        orders.move_runs(run)
    database.is_down = False
    reaches(run, "completed")
    assert run.result() == (2 if moves else 1)
    assert "the database is down" in status
    assert "shared=" in status


def test_a_slow_import_runs_once_and_holds_no_turn(release, database, monkeypatch):
    monkeypatch.setattr(service, "IMPORT_WAIT_S", 0)
    run, _ = pinned_to_earlier(release)
    database.answers.clear()
    database.clients.clear()
    run.signal("go")
    reaches(run, "paused")
    database.answers.set()
    reaches(run, "completed")
    assert [each.rpartition(".")[2] for each in database.clients] == ["orders", "late"]


def restart_without_database(island, database):
    del sys.modules["shop.late"]
    database.is_down = True
    island.kill_hosts()


def test_a_run_waits_for_the_module_of_a_result(island, release, database):
    run = release(1)["a"].place.start()
    reaches(run, "waiting")
    restart_without_database(island, database)
    run.signal("go")
    reaches(run, "paused")
    database.is_down = False
    reaches(run, "completed")


def test_a_method_does_not_get_the_error_in_place_of_a_signal(island, release, database):
    orders = release(1)
    row = sys.modules["shop.orders"].make()
    run = orders["a"].listen.start()
    reaches(run, "waiting")
    restart_without_database(island, database)
    run.signal("go", row)
    reaches(run, "paused")
    database.is_down = False
    reaches(run, "completed")
    assert run.result() == "Row"


@pytest.mark.filterwarnings("ignore::paxos_ray.testing.errors.UnheardError")
def test_messages_and_starts_wait_for_the_module_of_a_state(island, release, database):
    orders = release(1)
    orders["a"].fill()
    orders["b"].fill()
    restart_without_database(island, database)
    orders["a"].add.send()
    run = orders["b"].place.start()
    island.advance(10)
    until(lambda: "shop.late cannot be imported" in str(orders.status().alarms))
    database.is_down = False
    island.advance(600)
    assert orders["a"].add() == 2
    reaches(run, "waiting")


def test_an_earlier_version_is_not_imported_only_to_compare(release, database, caplog):
    run = release(1)["a"].compare.start()
    reaches(run, "waiting")
    release(2)
    database.number = 2
    database.clients.clear()
    run.signal("go")
    reaches(run, "completed")
    assert "Note.number in the argument" in caplog.text
    assert database.clients == []
