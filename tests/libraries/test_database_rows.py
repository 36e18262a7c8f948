"""Runs that hold rows of SQLModel, SQLAlchemy and Django while a release changes their columns."""

import json
import subprocess
import sys

import pytest

import paxos_ray
from paxos_ray import Source, check_runs, testing
from tests.durable.source.projects import project  # noqa: F401 - a fixture
from tests.libraries.row_shops import PLACES, Shop, read
from tests.support.soon import until

pytest.importorskip("sqlmodel")

pytestmark = pytest.mark.slow

LIBRARIES = "sqlmodel", "sqlalchemy", "dataclass"


@pytest.fixture
def open_shop(project):  # noqa: F811
    with testing.island() as island:

        def open_shop(library, column=""):
            shop = Shop(island, project, library)
            shop.deploy(shop.write(column))
            return shop

        yield open_shop


def release(shop, column, value="null"):
    shop.sql(f"alter table invoice add column new default {value}")
    cls = shop.write(column)
    assert check_runs(shop.orders, cls, source=True).problems == []
    shop.deploy(cls)


@pytest.mark.parametrize(
    ("library", "column", "value"),
    [
        ("sqlmodel", "new: str = 'net'", "net"),
        ("sqlmodel", "new: str | None = None", None),
        ("sqlalchemy", "new: Mapped[str] = mapped_column(default='net')", "net"),
        ("sqlalchemy", "new: Mapped[str] = mapped_column(server_default='net')", "net"),
        ("sqlalchemy", "new: Mapped[str | None]", None),
        ("dataclass", "new: Mapped[str] = mapped_column(default='net')", "net"),
    ],
)
def test_a_new_column_has_its_default(open_shop, library, column, value):
    shop = open_shop(library)
    readers = "method", "step"
    runs = {(r, p): shop.hold(p, f"{r} {p}") for r in readers for p in PLACES}
    release(shop, column, "null" if value is None else repr(value))
    shop.sql("update invoice set new = 'changed since'")
    for (reader, place), run in runs.items():
        assert read(run, reader) == value, (reader, place)
    assert shop.sql("select cents, new from invoice") == [(101, "changed since")]


@pytest.mark.parametrize(
    ("library", "column"),
    [
        ("sqlalchemy", "new: Mapped[str]"),
        ("sqlalchemy", "new: Mapped[str | None] = mapped_column(default=lambda: uuid4().hex)"),
        ("sqlmodel", "new: int | None = Field(None, sa_column_kwargs={'server_default': '7'})"),
    ],
)
def test_a_step_reads_a_column_without_a_constant_from_the_database(open_shop, library, column):
    shop = open_shop(library)
    runs = [shop.hold(place) for place in PLACES]
    release(shop, column, "7")
    assert [str(read(run, "step")) for run in runs] == ["7"] * len(PLACES)


@pytest.mark.parametrize("column", ["new: int", "new: str = Field(default_factory=uuid4)"])
def test_the_check_lists_a_model_whose_new_field_has_no_constant_default(open_shop, column):
    shop = open_shop("sqlmodel")
    for place in PLACES:
        shop.hold(place)
    problems = check_runs(shop.orders, shop.write(column), source=True).problems
    assert len(problems) == len(PLACES)
    assert all("Invoice.new has no constant default" in run.error for run in problems)


@pytest.mark.parametrize("place", PLACES)
def test_the_check_warns_of_a_column_that_only_a_step_can_read(open_shop, caplog, place):
    shop = open_shop("sqlalchemy")
    shop.hold(place)
    check_runs(shop.orders, shop.write("new: Mapped[str]"), source=True)
    assert caplog.text.count("`Invoice` has no value for its column `new`") == 1


def test_the_check_warns_of_a_renamed_column(open_shop, caplog):
    shop = open_shop("sqlalchemy", "old: Mapped[str | None]")
    shop.hold("result")
    check_runs(shop.orders, shop.write("new: Mapped[str | None]"), source=True)
    assert "`Invoice` has `old`, which is not a column, and is missing `new`" in caplog.text


def test_django_rows_continue_with_the_values_of_the_database(tmp_path):
    pytest.importorskip("django")
    command = sys.executable, "-m", "tests.libraries.django_rows_program", tmp_path
    results = json.loads(subprocess.check_output(command, timeout=300))
    assert sum("Return its ID" in text for text in results["before"]) == 3  # its three steps
    assert results["has_passed"]
    (warning,) = results["check"]
    assert "`Invoice` has no value for its column `new`" in warning
    assert results["saved"] == ["migrated"] * len(PLACES)
    assert results["unsaved"] == "net"
    assert results["table"] == [[101, "migrated"]]


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_column_can_be_removed(open_shop, library):
    shop = open_shop(library, "old: str" if library == "sqlmodel" else "old: Mapped[str]")
    runs = [shop.hold(place) for place in PLACES]
    shop.sql("alter table invoice drop column old")
    release(shop, "")
    assert [read(run, "step", "cents") for run in runs] == [100] * len(PLACES)
    assert shop.sql("select cents from invoice") == [(101,)]


def test_an_unsaved_model_gets_a_new_default(open_shop):
    shop = open_shop("sqlmodel")
    run = shop.hold("unsaved")
    release(shop, "new: str = 'net'")
    assert read(run, "method") == "net"


def test_a_model_that_was_stored_without_its_record_can_be_changed(open_shop):
    """Release 0.14 has stored an actor's row so, after its model had changed."""
    shop = open_shop("sqlmodel")
    shop.orders["a"].keep()
    shop.orders["a"].lose_record()
    release(shop, "new: str = 'net'")
    assert shop.orders["a"].set_cents(5).model_dump() == {"id": 1, "cents": 5, "new": "net"}


def test_a_caller_with_a_newer_model_can_change_the_row_that_it_gets(open_shop):
    shop = open_shop("sqlmodel")
    run = shop.hold("result")
    read(run, "caller")
    shop.write("new: str = 'net'")
    invoice = shop.orders.run(run.key, run.id).result()
    invoice.new = "gross"
    assert (invoice.cents, invoice.new) == (100, "gross")


@pytest.mark.parametrize("library", ["sqlmodel", "sqlalchemy"])
@pytest.mark.parametrize("place", [*PLACES, "by reference", "detached"])
def test_a_step_that_returns_a_row_is_told_to_return_its_id(open_shop, caplog, library, place):
    shop = open_shop(library)
    for key in "a" if place == "detached" else "ab":
        shop.hold(place, key)
    warnings = [text for text in caplog.messages if "Return its ID" in text]
    assert len(warnings) == (place not in ("argument", "signal", "attribute"))
    assert all("the step load" in text and "`Invoice`" in text for text in warnings)


@pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens")
def test_a_pinned_run_gets_its_row_with_the_shared_model(name, project):  # noqa: F811
    island = paxos_ray.launch(name, 1, parliament_floor=1)
    shop = Shop(island, project, "sqlmodel", is_pinned=True)
    source = Source(shared=["shop.models"])
    shop.deploy(shop.write(), source)
    runs = [shop.hold(place) for place in PLACES]
    shop.sql("alter table invoice add column new default 'net'")
    shop.deploy(shop.write("new: str = 'net'"), source)
    until(lambda: all(run.status().version == 1 for run in runs))
    assert [read(run, "step") for run in runs] == ["net"] * len(PLACES)
