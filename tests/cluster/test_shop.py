"""`examples/shop` goes through releases, kills and a restore, on nodes that do not have its
files."""

import json
import os
import re
import secrets
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import zipfile
import zlib
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest

from tests.cluster import orders, work
from tests.cluster.network import address
from tests.cluster.nodes import DISK, HEAD, ROOT, Cluster
from tests.support.backup_files import unpacked_members
from tests.support.soon import until

pytestmark = pytest.mark.slow

EXAMPLE = ROOT / "examples" / "shop"
"""A Python of another minor version, with Ray and the example's libraries."""

RELEASES = range(1, 6)

# The releases add these to the example. Each of the two steps must get the price of its own run.
# They start processes, so only the first and the last release take them.
CHECKS = """
        assert invoice.cents not in (100, 500) or (
            await paxos_ray.step(price_in_task.remote, article, count)
            == await paxos_ray.step.options(detached=True)(catalogue.price_of, article, count)
            == invoice.cents
        )
"""
ADDITIONS = """
import ray

@ray.remote(num_cpus=0)
def price_in_task(article, count):
    return catalogue.price_of(article, count)

def grant_voucher(order):
    order.vouchers = [*getattr(order, "vouchers", ()), "welcome"]
"""


class Pipeline:
    """Runs commands on the head of a cluster. Only `deploy` has the application and its key."""

    def __init__(self, cluster: Cluster, island: str, folder: Path, key: str) -> None:
        self._cluster = cluster
        self._island = island
        self._folder = folder
        self._settings = {
            "SHOP_API_KEY": key,
            "SHOP_DATABASE_URL": f"sqlite:///{folder}/shop.db",
            "SHOP_PAYMENTS_URL": f"http://{address(HEAD)}:8750",
        }
        self.env_options = [f"--env={name}" for name in self._settings]

    def run(self, *words: object, cwd: Path = ROOT, **variables: str) -> str:
        cluster = self._cluster
        program = "env", "-C", cwd, cluster.python, "-m", "paxos_ray.cli"
        command = [*cluster.inside(HEAD), *map(str, (*program, *words))]
        environment = cluster.environment | variables
        ran = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=280)
        assert ran.returncode == 0, ran.stdout + ran.stderr
        return ran.stdout

    def deploy(self, release: int, *options: str) -> dict:
        """Deploy the shop with a rope at `release` times 100 cents, and delete its files."""
        with tempfile.TemporaryDirectory() as checkout:
            package = shutil.copytree(EXAMPLE / "src" / "shop", Path(checkout, "src", "shop"))
            (package / "prices.toml").write_text(f"rope = {100 * release}")
            before, after = (package / "orders.py").read_text().split(last := "        return inv")
            (package / "orders.py").write_text(before + CHECKS + last + after + ADDITIONS)
            words = "deploy", self._island, "orders", "shop.orders:Order", "--json", *options
            return json.loads(self.run(*words, cwd=Path(checkout), **self._settings))

    @contextmanager
    def payment_server(self) -> Iterator[None]:
        command = [*self._cluster.inside(HEAD), sys.executable, EXAMPLE / "payment_server.py"]
        with (
            (self._folder / "charges").open("a") as charges,
            subprocess.Popen(command, env=os.environ | self._settings, stdout=charges) as server,
        ):
            try:
                yield
            finally:
                server.kill()


def contents(path: Path) -> Iterator[bytes]:
    """The bytes of a file, and those that it has compressed, or has spread over pages."""
    parts = [path.read_bytes()]
    if parts[0].startswith(b"SQLite format"):
        with closing(sqlite3.connect(path)) as database:
            tables = database.execute("SELECT name FROM sqlite_master WHERE type = 'table'")
            rows = [
                row for (name,) in tables for row in database.execute(f"SELECT * FROM '{name}'")
            ]
        parts += (value for row in rows for value in row if isinstance(value, bytes))
    elif zipfile.is_zipfile(path):
        parts += unpacked_members(path)
    for part in parts:
        yield part
        for header in re.finditer(rb"\x78[\x01\x5e\x9c\xda]", part):
            with suppress(zlib.error):
                yield zlib.decompressobj().decompress(memoryview(part)[header.start() :])


def assert_not_stored(key: str, folder: Path, pattern: str) -> None:
    # A write-ahead log comes before its database, since opening that deletes it.
    files = sorted(filter(Path.is_file, folder.glob(pattern)), reverse=True)
    stored = b"\0".join(part for file in files for part in contents(file))
    probes = ["api_key: SecretStr", "402 Payment Required", key]  # a source file, and an error
    assert [probe.encode() in stored for probe in probes] == [True, True, False]


def test_each_order_is_billed_its_own_price_once(nodes: Cluster, tmp_path: Path) -> None:
    name = "shop"
    key = secrets.token_hex(16)
    pipeline = Pipeline(nodes, name, tmp_path, key)
    user = nodes.client(HEAD)
    assert not user.call(orders.has_application)
    user.call(work.launch_stored, name, 3, DISK)
    try:
        with pipeline.payment_server():
            release_five_times(pipeline, nodes, name)
            bill_early_orders(pipeline, nodes, name, tmp_path / "charges")
        pipeline.run("backup", name, tmp_path / "backup")
    finally:
        nodes.restore()
        user.call(work.shutdown, name)
    assert_not_stored(key, nodes.directory, f"disk*/{name}/**/*")
    assert_not_stored(key, tmp_path, "backup")

    with nodes.replaced(1), pipeline.payment_server():
        pipeline.run("restore", name, tmp_path / "backup", "--citizens=1")
        bill_late_orders(pipeline, nodes, name)

    billed = [(f"{kind}-{n}", 100 * n) for kind in ("early", "late") for n in RELEASES]
    charges = sorted((tmp_path / "charges").read_text().splitlines())
    assert charges == [f"charged {customer} {cents}" for customer, cents in billed]
    with closing(sqlite3.connect(tmp_path / "shop.db")) as database:
        assert sorted(database.execute("SELECT customer, cents FROM invoices")) == billed


def release_five_times(pipeline: Pipeline, nodes: Cluster, name: str) -> None:
    """Each release gets an early order, and a late one that stays open until after the restore."""
    user = nodes.client(HEAD)
    options = {1: [*pipeline.env_options, "--hosts=1"], 3: ["--migrate=shop.orders:grant_voucher"]}
    for release in RELEASES:
        result = pipeline.deploy(release, *options.get(release, ()))
        assert result["version"] == release
        if release > 1:
            assert result["files"] == {"added": [], "changed": ["shop/prices.toml"], "removed": []}
            assert result["check"]["checked"] == 2 * (release - 1)
        for customer in (f"early-{release}", f"late-{release}"):
            assert user.call(orders.place, name, customer) == f"quote: {100 * release} cents"
        if release == 2:
            user.call(orders.kill_hosts, name)


def bill_early_orders(pipeline: Pipeline, nodes: Cluster, name: str, charges: Path) -> None:
    user = nodes.client(HEAD)
    machines = {address(machine): machine for machine in nodes.machines}
    machine = machines[user.call(orders.address_of_host, name)]
    # The lock on the database holds a step up after its charge, until its node is dead.
    with closing(sqlite3.connect(charges.with_name("shop.db"))) as database:
        database.execute("BEGIN EXCLUSIVE")
        user.call(orders.approve, name, "early-1")
        until(charges.read_text)
        nodes.kill(machine)
    for release in RELEASES[1:]:
        user.call(orders.approve, name, f"early-{release}")
    for release in RELEASES:
        assert user.call(orders.outcome, name, f"early-{release}") == 100 * release
    run = name, "orders", "early-1", "order"
    assert "shop.orders: early-1 has paid 100 cents" in pipeline.run("runs", "logs", *run)
    shown = pipeline.run("runs", "show", *run, "--all")
    assert "step bill, lost" in shown and "customer='early-1'" in shown

    user.call(orders.place, name, "declined", 1000)  # its error has a request with the key
    user.call(orders.approve, name, "declined")
    assert "402 Payment Required" in user.call(orders.outcome, name, "declined")


def bill_late_orders(pipeline: Pipeline, nodes: Cluster, name: str) -> None:
    user = nodes.client(HEAD)
    result = pipeline.deploy(RELEASES[-1], *pipeline.env_options)  # the backup lacks the key
    assert "the variable SHOP_API_KEY" in result["environment"]
    assert result["check"] is None, "a restore does not make it new code"
    for release in RELEASES:
        user.call(orders.approve, name, f"late-{release}")
    for release in RELEASES:
        assert user.call(orders.outcome, name, f"late-{release}") == 100 * release
    assert user.call(orders.attributes, name, "late-1") == {
        "paid_cents": 100,
        "vouchers": ["welcome"],
    }
    assert user.call(orders.attributes, name, "late-3") == {"paid_cents": 300}
