"""An application in the layout of FastAPI's full-stack template, deployed with the real commands.

`template_application/first` is its folder `backend`, and `second` has the files that its next
release adds or changes."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import paxos_ray
from tests.support.soon import SOON_S, until

pytest.importorskip("sqlmodel")
pytest.importorskip("alembic")
psycopg = pytest.importorskip("psycopg")

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::paxos_ray.FewCitizens", "ignore::paxos_ray.SharedDisk"),
]

RELEASES = Path(__file__).with_name("template_application")


@pytest.fixture
def outbox(tmp_path):
    folder = tmp_path / "outbox"
    folder.mkdir()
    return folder


@pytest.fixture
def backend(tmp_path, postgres, outbox, monkeypatch):
    """The working directory of a developer, with the files that git ignores."""
    root = tmp_path / "project"
    shutil.copytree(RELEASES / "first", root / "backend")
    (root / ".gitignore").write_text(".env\nlocal_settings.py\n")
    (root / ".env").write_text(f"DATABASE_URL={postgres.sqlalchemy_url}\nOUTBOX='{outbox}'\n")
    (root / "backend/app/local_settings.py").write_text('SENDER = "developer@localhost"\n')
    for variable in "DATABASE_URL", "OUTBOX", "SENDER":  # they would win over the file
        monkeypatch.delenv(variable, raising=False)
    return root / "backend"


def test_orders_outlast_a_migration_a_release_and_a_restart_of_the_database(
    cluster, name, postgres, backend, outbox, tmp_path
):
    def run_module(*words):
        command = [sys.executable, "-m", *words]
        ran = subprocess.run(command, cwd=backend, capture_output=True, text=True, timeout=300)
        assert ran.returncode == 0, ran.stderr
        return ran.stdout.splitlines()

    def deploy(*options):
        words = "deploy", name, "orders", "app.orders:Order", "--env-file", "../.env"
        return run_module("paxos_ray.cli", *words, *options, "--address", cluster)

    def rows():
        with psycopg.connect(postgres.url) as connection:
            return connection.execute("select * from purchase order by id").fetchall()

    def place(key):
        run = orders[key].place.start(2)
        until(lambda: run.status().waits_for == "the signal 'approval'", run.status)
        return run

    def has_failed_attempt(run):
        return any(attempt.state == "failed" for step in run.steps() for attempt in step.attempts)

    island = paxos_ray.launch(name, 1, storage=tmp_path / "state")
    run_module("alembic", "upgrade", "head")
    deploy("--hosts=1", "--shared=app.models", "--exclude=local_settings.py")
    orders = island.actors("orders")
    ann, bob = place("ann"), place("bob")
    assert rows() == [("ann", 200, "OPEN"), ("bob", 200, "OPEN")]

    # The database is migrated first, and the old code goes on with the new column.
    shutil.copytree(RELEASES / "second", backend, dirs_exist_ok=True)
    run_module("alembic", "upgrade", "head")
    cy = place("cy")
    assert rows() == [(key, 200, "OPEN", "post") for key in ("ann", "bob", "cy")]

    assert deploy() == [
        "added\tapp/alembic/versions/2_shipping.py",
        "changed\tapp/email-templates/decision.txt",
        "changed\tapp/models.py",
        "changed\tapp/orders.py",
    ]
    shutil.rmtree(backend.parent)  # the hosts need only the island's files
    dan, eve = place("dan"), place("eve")
    for run, is_approved in (ann, True), (cy, False), (dan, True):
        run.signal("approval", is_approved)
        run.result(SOON_S)

    # Both versions have pooled connections now, and each meets the outage.
    postgres.stop()
    for run in bob, eve:
        run.signal("approval", True)
    until(lambda: has_failed_attempt(bob) and has_failed_attempt(eve))
    assert {mail.stem for mail in outbox.iterdir()} == {"ann", "cy", "dan"}
    postgres.start()
    for run in bob, eve:
        run.result(SOON_S)

    assert rows() == [
        ("ann", 200, "APPROVED", "post"),
        ("bob", 200, "APPROVED", "post"),
        ("cy", 200, "DECLINED", "post"),
        ("dan", 500, "APPROVED", "courier"),
        ("eve", 500, "APPROVED", "courier"),
    ]
    assert {mail.stem: mail.read_text() for mail in outbox.iterdir()} == {
        "ann": "shop@example.com: your order of 200 cents is approved.",
        "bob": "shop@example.com: your order of 200 cents is approved.",
        "cy": "shop@example.com: your order of 200 cents is declined.",
        "dan": "shop@example.com: approved, 500 cents, by courier.",
        "eve": "shop@example.com: approved, 500 cents, by courier.",
    }
