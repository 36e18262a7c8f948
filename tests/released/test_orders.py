"""An island of the oldest served release is upgraded while it has state files, pinned runs,
tenants, handlers and families. All tests look at the same island, after the upgrade."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest

from paxos_ray.machines.level import LEVEL, OLDEST_SERVED
from tests.released.installed import SERVED, Packages, Program, old_and_new
from tests.released.orders import KEEP_FAILED_RUNS_S
from tests.support.soon import until

pytestmark = [pytest.mark.slow, pytest.mark.ray]

PROGRAMS = [Path(__file__).with_name(name) for name in ("albums.py", "orders.py")]
HAS_STATE_FILES = "all(not c.conversion and c.state_file_bytes for c in island.status().citizens)"
HOST_PIDS = "[host.pid for host in orders.status().hosts]"
WEBHOOK = "signal('parcel', 'sent', idempotency_key='event 1')"


class Shop(NamedTuple):
    """A client of each release, and the folder of the island's files and of the orders' effects."""

    old: Program
    new: Program
    folder: Path

    def effects(self, key: str) -> list[str]:
        lines = (line.split(" ", 1) for line in (self.folder / "ledger").read_text().splitlines())
        return [effect for actor, effect in lines if actor == key]

    def launch(self, client: Program) -> None:
        storage = str(self.folder / "storage")
        client.ask(f"(island := paxos_ray.launch('shop', 3, storage={storage!r}, progress=False))")

    def deploy(self, client: Program, unit: str) -> None:
        client.ask(f"(orders := deploy(island, {str(self.folder)!r}, {unit!r}))")


def run(key: str) -> str:
    return f"orders.run({key!r}, RUN_ID)"


def start(client: Program, key: str, method: str, tenant: str) -> None:
    client.ask(f"str(orders[{key!r}].{method}.options(run_id=RUN_ID, tenant={tenant!r}).start())")


def await_state(client: Program, key: str, state: str, waits_for: str = "") -> None:
    status = f"[(status := {run(key)}.status()).state, status.waits_for or '']"
    until(
        lambda: (found := client.ask(status))[0] == state and waits_for in found[1],
        lambda: client.ask(f"repr({run(key)}.status())"),
    )


def begin_runs(shop: Shop) -> None:
    """Start runs while the bank is away, and wait until they are blocked."""
    old = shop.old
    (shop.folder / "outage").touch()
    for key in ("pinned", "declined", "declined later", "restarted"):
        start(old, key, "place", "acme")
        await_state(old, key, "waiting", "approved")
    old.ask(f"{run('declined')}.signal('approved')")
    until(lambda: old.ask("orders['declined'].handled()"))
    start(old, "renewed", "renew", "bolt")
    until(lambda: old.ask("len(orders.runs('waiting', key='renewed', method='_retry_later'))"))
    start(old, "parent", "check_out", "cask")
    await_state(old, "parent", "waiting", "approved")
    start(old, "first mail", "remind", "acme")
    await_state(old, "first mail", "completed")
    start(old, "second mail", "remind", "acme")
    await_state(old, "second mail", "waiting", "mail")
    start(old, "parcel", "track", "bolt")
    old.ask(f"{run('parcel')}.{WEBHOOK}")
    (shop.folder / "outage").unlink()


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    """The runs started with code that charges euros. The current code charges cents."""
    folder = tmp_path_factory.mktemp("orders")
    packages = Packages(folder, SERVED)
    with old_and_new(packages) as (old, new):
        shop = Shop(old, new, folder)
        for client in (old, new):
            for program in PROGRAMS:
                client.ask(f"globals().update(runpy.run_path({str(program)!r}))")
        shop.launch(old)
        shop.deploy(old, "euros")
        begin_runs(shop)
        shop.deploy(old, "cents")
        old.ask("fill_albums(island)")
        until(lambda: old.ask(HAS_STATE_FILES))

        new.ask("(orders := (island := paxos_ray.attach('shop')).actors('orders'))")
        old_hosts = new.ask(HOST_PIDS)
        assert new.ask("island._client.level") == OLDEST_SERVED
        packages.install_beside()
        new.ask("str(island.renew(timeout_s=LIMIT_S, progress=False))")
        assert not set(new.ask(HOST_PIDS)) & set(old_hosts)
        until(lambda: new.ask("orders.status() and island._client.level") == LEVEL)
        yield shop


def test_the_new_citizens_have_checksums_of_their_pages(shop: Shop) -> None:
    for file in shop.new.ask("[citizen.storage_file for citizen in island.status().citizens]"):
        reserved_bytes = Path(f"{file}-state").read_bytes()[20]  # in SQLite's header
        assert reserved_bytes == 8


def test_a_pinned_run_keeps_its_code(shop: Shop) -> None:
    start(shop.new, "fresh", "place", "dock")
    for key in ("pinned", "fresh"):
        shop.old.ask(f"{run(key)}.signal('approved')")
        await_state(shop.old, key, "completed")
    assert shop.effects("pinned") == ["reserved", "charged in euros"]
    assert shop.effects("fresh") == ["reserved", "charged in cents"]


def test_each_failure_is_handled_once(shop: Shop) -> None:
    (shop.folder / "outage").touch()
    shop.new.ask(f"{run('declined later')}.signal('approved')")
    until(lambda: shop.new.ask("orders['declined later'].handled()"))
    (shop.folder / "outage").unlink()
    for key in ("declined", "declined later"):
        assert shop.old.ask(f"orders[{key!r}].handled()") == 1
        await_state(shop.old, key, "failed")


def test_a_waiting_handler_retries_its_run_with_its_code(shop: Shop) -> None:
    handler = "orders.runs(key='renewed', method='_retry_later')[0].id"
    shop.new.ask(f"orders.run('renewed', {handler}).signal('bank is back')")
    await_state(shop.new, "renewed", "completed")
    assert shop.effects("renewed") == ["charged in euros"]


def test_a_bulk_retry_leaves_a_child_whose_error_was_caught(shop: Shop) -> None:
    retry = "runs retry shop orders --state failed --tenant cask --yes --address"
    command = [sys.executable, "-c", "from paxos_ray.cli import main; main()", *retry.split()]
    shop.new.ask(f"__import__('subprocess').check_call({command} + [address])")
    assert shop.new.ask(f"{run('card')}.status().state") == "failed"


def test_a_parent_continues_after_the_error_of_its_child(shop: Shop) -> None:
    assert shop.new.ask(f"{run('card')}.parent() == {run('parent')}")
    shop.new.ask(f"{run('parent')}.signal('approved')")
    await_state(shop.new, "parent", "completed")
    await_state(shop.new, "card", "failed")
    assert shop.effects("parent") + shop.effects("card") == ["invoiced"]


def test_a_tenant_has_still_used_its_rate(shop: Shop) -> None:
    start(shop.new, "other mail", "remind", "bolt")
    await_state(shop.new, "other mail", "completed")
    await_state(shop.new, "second mail", "waiting", "mail")
    assert shop.old.ask("orders.status().limits['mail'].waiting") == 1
    assert not shop.effects("second mail")


def test_a_signal_that_is_sent_again_is_received_once(shop: Shop) -> None:
    for client in (shop.new, shop.old):
        client.ask(f"{run('parcel')}.{WEBHOOK}")
    shop.new.ask(f"{run('parcel')}.signal('parcel', 'delivered')")
    assert shop.old.ask(f"{run('parcel')}.result(LIMIT_S)") == ["sent", "delivered"]


def test_failed_runs_are_kept_as_long_as_before(shop: Shop) -> None:
    keep_s = shop.new.ask("orders.status().retention['keep_failed_runs_s'].keep_s")
    assert keep_s == KEEP_FAILED_RUNS_S


def test_searches_find_the_earlier_runs(shop: Shop) -> None:
    found = "[each.key for each in orders.runs(tenant='cask', {})]"
    assert shop.old.ask(found.format("")) == ["card", "parent"]
    assert shop.new.ask(found.format("id=RUN_ID")) == ["card", "parent"]
    assert "card" in shop.new.ask(found.format(f"ended_since={run('parent')}.status().created"))


def test_the_replicas_agree_and_start_again_from_their_files(shop: Shop) -> None:
    """This test is the last, because it closes the old client's connection."""
    new = shop.new
    digests = new.ask("[citizen.digest for citizen in island.settled(LIMIT_S).citizens]")
    assert len(digests) == 3 and len(set(digests)) == 1
    assert new.ask("len(orders.dead()) + len(orders.runs('paused'))") == 0
    new.ask("str(island.shutdown())")
    shop.launch(new)
    until(lambda: new.ask(HAS_STATE_FILES))
    new.ask("check_albums(island)")
    shop.deploy(new, "pence")
    new.ask(f"{run('restarted')}.signal('approved')")
    await_state(new, "restarted", "completed")
    assert shop.effects("restarted") == ["reserved", "charged in euros"]
    assert not shop.effects("second mail")
