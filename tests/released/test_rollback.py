"""An operator can watch, stop, postpone and roll back an upgrade from an earlier release."""

from __future__ import annotations

import json
import signal
from pathlib import Path
from typing import Any

import pytest

import paxos_ray
from paxos_ray.machines.level import LEVEL, OLDEST_SERVED
from tests.released.installed import (
    CITIZENS,
    RENEW,
    SERVED,
    Failed,
    Packages,
    Program,
    assert_replicas_agree,
    has_deputy,
    old_and_new,
    release_of,
    releases_of_citizens,
)
from tests.released.payments import ACCOUNTS
from tests.support.soon import until

pytestmark = [pytest.mark.slow, pytest.mark.ray]

HERE = Path(__file__).parent
NEW = paxos_ray.__version__
ATTACH = "str(island := paxos_ray.attach('shop'))"
LEVEL_IN_USE = "[island.counter('sold').value(), island._client.level][1]"
STATUS_LEVEL = "[(status := island.status()).level, status.keeps_level]"
OFFERED_LEVELS = (
    "[island._client.link.citizen(id).introduce.remote(None).get(LIMIT_S).level"
    " for id in island.government().citizens]"
)
START_COMMAND = (
    "(command := (subprocess := __import__('subprocess')).Popen([sys.executable, '-c', "
    "'from paxos_ray.cli import main; main()', *{!r}.split(), '--address', address], "
    "stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)).pid"
)


def finish_command(client: Program) -> tuple[int, str, str]:
    """Wait for the client's last command, and return its exit code, stdout and stderr."""
    out, err = client.ask("command.communicate(timeout=LIMIT_S)")
    return client.ask("command.returncode"), out, " ".join(err.split())


def run_command(client: Program, arguments: str) -> tuple[int, str, str]:
    """Run `paxos-ray` with the client's release."""
    client.ask(START_COMMAND.format(arguments))
    return finish_command(client)


def launch(client: Program, **options: str) -> None:
    client.ask(f"str(island := paxos_ray.launch('shop', 3, progress=False, **{options!r}))")


def launch_and_install(packages: Packages, old: Program, new: Program) -> None:
    """Launch an island on the old release, and then install the new one."""
    launch(old)
    until(lambda: has_deputy(old))
    new.ask(ATTACH)
    packages.install_beside()


def load(client: Program, *programs: str) -> None:
    for program in programs:
        client.ask(f"globals().update(runpy.run_path({str(HERE / program)!r}))")


def restart_coordinator(client: Program, release: str) -> None:
    pid = client.ask("island.status().coordinator.pid")
    client.ask(f"os.kill({pid}, 9)")
    until(lambda: client.ask("island.status().coordinator.pid") != pid)
    assert release_of(client, "coordinator") == release


def assert_kept(old: Program, new: Program) -> None:
    assert old.ask(OFFERED_LEVELS) == [OLDEST_SERVED] * 3
    assert new.ask(LEVEL_IN_USE) == OLDEST_SERVED
    assert new.ask(STATUS_LEVEL) == [OLDEST_SERVED, True]


def histories(client: Program) -> Any:
    """Return each account's payments, once all messages and timers are handled."""
    client.ask("str(accounts := island.actors('accounts'))")
    until(lambda: client.ask("(status := accounts.status()).timers + status.waiting") == 0)
    return client.ask(f"[accounts[key].history() for key in range({ACCOUNTS})]")


def test_a_kept_level_survives_restarts_and_the_old_release_reads_everything(
    tmp_path: Path,
) -> None:
    packages = Packages(tmp_path, SERVED)
    places = {name: str(tmp_path / name) for name in ("storage", "archive")}
    backup = str(tmp_path / "shop.backup")
    with old_and_new(packages) as (old, new):
        launch(old, **places)
        new.ask(ATTACH)
        for client in (old, new):
            load(client, "payments.py", "albums.py")
            client.ask("str(counting := Counting(island.counter('sold')))")
        old.ask("str(paying := Paying(island.actors('accounts', Account, hosts=1), 'ann'))")
        until(lambda: has_deputy(old))

        packages.install_beside()
        code, out, _ = run_command(new, "renew shop --keep-level")
        assert code == 0 and f"feature level {OLDEST_SERVED}, kept until" in out
        releases = "[host.release for host in island.status().actors[0].hosts]"
        until(lambda: new.ask(releases) == [NEW])
        assert releases_of_citizens(new) == {NEW}
        assert_kept(old, new)
        restart_coordinator(new, NEW)
        assert_kept(old, new)
        new.ask("fill_albums(island)")

        # A coordinator on the old release replaces every citizen that was told about the level.
        packages.remove_beside()
        restart_coordinator(new, SERVED)
        packages.install_beside()
        assert_kept(old, new)
        until(lambda: new.ask("island.status().coordinator.release") == SERVED)
        old.ask(RENEW)
        assert_kept(old, new)

        rounds = len(old.ask("paying.stop()"))
        counted = [value for client in (old, new) for value in client.ask("counting.stop()")]
        assert sorted(counted) == list(range(1, len(counted) + 1))
        paid = histories(new)
        assert {len(payments) for history in paid for payments in history.values()} == {rounds}
        new.ask(f"str(island.backup({backup!r}, progress=False))")
        new.ask("island.shutdown()")

    def check_contents(client: Program) -> None:
        assert client.ask("island.counter('sold').value()") == len(counted)
        assert histories(client) == paid
        client.ask("check_albums(island)")

    with old_and_new(packages) as (old, new):  # a new cluster, where only the files have the level
        load(old, "albums.py")
        for launcher, other in ((old, new), (new, old)):
            launch(launcher, **places)
            other.ask(ATTACH)
            assert releases_of_citizens(new) == {NEW}
            assert_kept(old, new)
            launcher.ask("island.shutdown()")

        packages.remove_beside()
        for source in (backup, places["archive"]):
            old.ask(f"str(island := paxos_ray.restore('shop', {source!r}, 1, hold=False))")
            check_contents(old)
            old.ask("island.shutdown()")
        launch(old, **places)
        assert releases_of_citizens(old) == {SERVED}
        check_contents(old)
        assert_replicas_agree(old)


def test_a_running_island_is_rolled_back_until_its_level_is_raised(tmp_path: Path) -> None:
    packages = Packages(tmp_path, SERVED)
    with old_and_new(packages) as (old, new):
        launch_and_install(packages, old, new)
        old.ask("str(counting := Counting(island.counter('sold')))")
        new.ask("str(island.renew(keep_level=True, timeout_s=LIMIT_S))")
        assert_kept(old, new)
        packages.remove_beside()
        assert run_command(old, "renew shop")[0] == 0
        assert releases_of_citizens(old) == {SERVED} == {release_of(old, "coordinator")}

        packages.install_beside()
        new.ask(RENEW)
        assert_kept(old, new)
        code, out, _ = run_command(new, "raise-level shop --json")
        assert (code, json.loads(out)) == (0, {"island": "shop", "level": LEVEL})
        assert new.ask(STATUS_LEVEL) == [LEVEL, False]
        assert new.ask("island.raise_level()") == new.ask(LEVEL_IN_USE) == LEVEL
        counted = old.ask("counting.stop()")
        assert sorted(counted) == list(range(1, new.ask("island.counter('sold').value()") + 1))


def test_a_rollback_after_the_level_has_risen_fails_and_names_the_backup(tmp_path: Path) -> None:
    packages = Packages(tmp_path, SERVED)
    packages.install_beside()
    with old_and_new(packages) as (old, new):
        launch(old)
        new.ask(ATTACH)
        assert new.ask(LEVEL_IN_USE) == LEVEL
        citizens = new.ask(CITIZENS)
        packages.remove_beside()
        code, _, err = run_command(old, "renew shop")
        assert code == 4 and "restore a backup from before the upgrade" in err
        status = json.loads(run_command(new, "status shop --json")[1])
        assert status["health"] == "degraded" and "is too old" in status["health_reason"]

        restart_coordinator(new, SERVED)
        with pytest.raises(Failed, match="restore a backup from before the upgrade") as failed:
            new.ask(RENEW)
        assert failed.value.types[0] == "UpgradeNeeded"
        until(lambda: new.ask("island.status().shaped"))
        assert {*new.ask(CITIZENS)} == {*citizens}

        packages.install_beside()  # the old coordinator admits new citizens at the raised level
        assert len(new.ask("list(island.scale(4, timeout_s=LIMIT_S).citizens)")) == 4


def interrupt_renewal(client: Program) -> str:
    """Send SIGINT to a plain `renew` once a new citizen has joined, and return its stderr."""
    before = {*client.ask(CITIZENS)}
    pid = client.ask(START_COMMAND.format("renew shop"))
    until(lambda: {*client.ask(CITIZENS)} - before)
    client.ask(f"os.kill({pid}, {signal.SIGINT})")
    code, _, err = finish_command(client)
    assert code == 130, err
    return err


def test_an_interrupted_upgrade_keeps_its_level_until_a_renewal_completes(tmp_path: Path) -> None:
    packages = Packages(tmp_path, SERVED)
    with old_and_new(packages) as (old, new):
        launch_and_install(packages, old, new)
        before = {*new.ask(CITIZENS)}
        err = interrupt_renewal(new)
        until(lambda: before.isdisjoint(new.ask(CITIZENS)) and new.ask("island.status().shaped"))
        assert releases_of_citizens(new) == {NEW} and release_of(new, "coordinator") == SERVED
        assert min(old.ask(OFFERED_LEVELS)) == OLDEST_SERVED
        assert new.ask(LEVEL_IN_USE) == OLDEST_SERVED
        assert f"Feature level {OLDEST_SERVED} is kept until a renewal completes" in err
        assert "kept by an interrupted renewal" in run_command(new, "status shop")[1]

        # The earlier release rolls the island back, but the level is still kept afterward.
        packages.remove_beside()
        old.ask(RENEW)
        assert releases_of_citizens(old) == {SERVED}

        packages.install_beside()
        code, out, _ = run_command(new, "renew shop")
        assert code == 0 and f"feature level {LEVEL}" in out and "kept until `" not in out
        assert new.ask(STATUS_LEVEL) == [LEVEL, False]


def test_an_interrupted_upgrade_is_stopped_and_can_keep_its_level_for_good(tmp_path: Path) -> None:
    packages = Packages(tmp_path, SERVED)
    with old_and_new(packages) as (old, new):
        launch_and_install(packages, old, new)
        before = {*new.ask(CITIZENS)}
        err = interrupt_renewal(new)
        assert "continues to replace" in err and "renew shop --stop" in err
        assert new.ask("island.stop_renewal()")
        remaining = before & {*new.ask(CITIZENS)}
        assert remaining and len(new.ask(CITIZENS)) == 3
        assert not new.ask("island.stop_renewal()")
        assert new.ask(STATUS_LEVEL) == [OLDEST_SERVED, True]

        # A request from the earlier release makes the kept level permanent.
        old.ask("str(island.renew(keep_level=True, timeout_s=LIMIT_S))")
        code, _, err = run_command(new, "renew shop")
        assert code == 0 and "paxos-ray raise-level shop" in err
        assert_kept(old, new)


def test_a_renewal_names_a_node_on_the_old_release(tmp_path: Path) -> None:
    """The only node has the new release just long enough to start one citizen."""
    packages = Packages(tmp_path, SERVED)
    with old_and_new(packages) as (old, new):
        launch_and_install(packages, old, new)
        before = {*new.ask(CITIZENS)}
        new.ask(START_COMMAND.format("renew shop --json"))
        until(lambda: {*new.ask(CITIZENS)} - before)
        packages.remove_beside()
        code, out, err = finish_command(new)
        status = json.loads(out)
        address = status["citizens"][0]["address"]
        assert code == 0 and f"mixed releases: paxos_ray {SERVED} runs on {address} (" in err
        assert "the coordinator" in err
        assert (status["health"], status["level"]) == ("degraded", OLDEST_SERVED)
        assert {citizen["release"] for citizen in status["citizens"]} == {SERVED, NEW}
        assert not any("is complete" in event["text"] for event in status["events"])

        packages.install_beside()
        restart_coordinator(new, NEW)
        with pytest.raises(Failed, match=f"runs {SERVED} on the node {address}"):
            new.ask("island.raise_level()")
        new.ask(RENEW)
        assert new.ask(STATUS_LEVEL) == [LEVEL, False], "by default, the level rises"
