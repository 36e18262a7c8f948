"""This release meets a real island of the last release that is too old to run alongside it. It
rejects that island, and the error's advice leads to a working one."""

from __future__ import annotations

from pathlib import Path

import pytest

import paxos_ray
from paxos_ray.machines.level import LEVEL, OLDEST_SERVED
from tests.released.installed import (
    CITIZENS,
    COMMITS,
    RENEW,
    SERVED,
    Failed,
    Packages,
    Program,
    assert_replicas_agree,
    cluster,
    has_deputy,
    old_and_new,
    release_of,
    releases_of_citizens,
)
from tests.support.soon import until

pytestmark = [pytest.mark.slow, pytest.mark.ray]

HERE = Path(__file__).parent
TOO_OLD = [*COMMITS][-2]
REFUSAL = r"has citizens of paxos_ray 0\.17 or earlier .* with its own release, after a backup"
ATTACH = "(island := paxos_ray.attach('shop'))"
HAS_STATE_FILES = "all(not c.conversion and c.state_file_bytes for c in island.status().citizens)"
COMMAND = (
    "[(ran := __import__('subprocess').run([sys.executable, '-c', "
    "'from paxos_ray.cli import main; main()', *{!r}.split(), '--address', address], "
    "capture_output=True, text=True)).returncode, ran.stdout + ran.stderr]"
)

REFUSED_CALLS = (
    "renew()",
    "scale(4)",
    "autoscale(paxos_ray.Autoscale(3, 5, 100.0))",
    "recover()",
    "backup('never written')",
    "counter('sold').increment()",
    "counter('sold').value()",
    "map('stock').watch('rope').next(LIMIT_S)",
    "large_map('models').put('v1', 'weights')",
    "deploy('inventory', Inventory, rope=5)",
    "actors('albums')[0].add(0)",
    "actors('others', Album)",
)


def load(client: Program, program: Path) -> None:
    client.ask(f"globals().update(runpy.run_path({str(program)!r}))")


def launch(storage: Path) -> str:
    return f"str(island := paxos_ray.launch('shop', 3, storage={str(storage)!r}, progress=False))"


def assert_refused(client: Program, expression: str, text: str = REFUSAL) -> None:
    with pytest.raises(Failed, match=text) as refused:
        client.ask(f"str({expression})")
    assert refused.value.types[0] == "UpgradeNeeded", expression


def test_it_is_rejected_and_upgraded_by_a_shutdown_or_a_backup(tmp_path: Path) -> None:
    packages = Packages(tmp_path, TOO_OLD)
    storage, backup = tmp_path / "storage", str(tmp_path / "backup")
    with old_and_new(packages) as (old, new):
        for client in (old, new):
            load(client, HERE / "albums.py")
        assert_refused(new, "paxos_ray.launch('other', 3)", "install this program's release")
        old.ask(launch(storage))
        old.ask("fill_albums(island)")
        until(lambda: has_deputy(old))
        citizens = old.ask(CITIZENS)

        packages.install_beside()
        for call in REFUSED_CALLS:
            assert_refused(new, f"{ATTACH}.{call}")
        code, message = new.ask(COMMAND.format("renew shop"))
        assert (code, "with its own release" in message) == (4, True), message
        code, message = new.ask(COMMAND.format("status shop"))
        assert (code, message.partition(":")[0]) == (0, "degraded"), message
        assert "with its own release" in message
        assert new.ask(f"len({ATTACH}.status().citizens)") == 3
        assert old.ask(CITIZENS) == citizens
        assert old.ask("sorted(island.objects())") == ["albums"]

        old.ask(f"str(island.backup({backup!r}, progress=False))")
        old.ask("str(island.shutdown())")

        # Without one of its voters, the island needs a newcomer before its level can rise.
        for file in list(storage.glob(f"shop/{citizens[-1]}*")):
            file.rename(tmp_path / file.name)
        new.ask(launch(storage))
        assert new.ask("island._client.level") == LEVEL
        new.ask("check_albums(island)")
        until(lambda: new.ask(HAS_STATE_FILES))
        assert_replicas_agree(new)
        new.ask("str(island.shutdown())")

        new.ask(f"str(island := paxos_ray.restore('shop', {backup!r}, hold=True))")
        assert new.ask("island._client.level") == LEVEL
        assert new.ask("island.release()")
        new.ask("check_albums(island)")


def test_processes_that_restart_with_this_release_do_no_harm(tmp_path: Path) -> None:
    """This release was installed by mistake, and then a citizen and the coordinator die."""
    packages = Packages(tmp_path, TOO_OLD)
    with old_and_new(packages) as (old, new):
        old.ask(launch(tmp_path / "storage"))
        old.ask("str(counting := Counting(sold := island.counter('sold')))")
        until(lambda: has_deputy(old))

        packages.install_beside()
        old.ask("os.kill(island.status().citizens[-1].pid, 9)")
        until(lambda: releases_of_citizens(old) == {TOO_OLD, paxos_ray.__version__})
        assert_refused(new, f"{ATTACH}.renew()")

        old.ask("os.kill(island.status().coordinator.pid, 9)")
        until(lambda: release_of(new, "coordinator") == paxos_ray.__version__)
        events = "paxos_ray.attach('shop').events()"
        until(lambda: new.ask(f"any('with its own release' in each.text for each in {events})"))
        assert_refused(new, f"{ATTACH}.counter('sold').increment()")
        counted = old.ask("counting.stop()")
        assert sorted(counted) == list(range(1, old.ask("sold.value()") + 1))

        old.ask("str(island.shutdown())")
        new.ask(launch(tmp_path / "storage"))
        assert new.ask("island.counter('sold').value()") == len(counted)
        assert_replicas_agree(new)


def test_a_level_that_is_kept_for_a_rollback_to_it_must_be_raised_first(tmp_path: Path) -> None:
    packages = Packages(tmp_path, TOO_OLD)
    with cluster(packages) as start_client:
        old, between, new = map(start_client, (packages.old, packages.of(SERVED), packages.new))
        old.ask("str(paxos_ray.launch('shop', 3, progress=False).counter('sold').increment())")
        packages.install_beside(SERVED)
        between.ask(f"str({ATTACH}.renew(keep_level=True, timeout_s=LIMIT_S))")

        packages.install_beside()
        advice = f"keeps feature level {OLDEST_SERVED - 1} .* `paxos-ray raise-level`"
        assert_refused(new, f"{ATTACH}.renew()", advice)
        code, message = new.ask(COMMAND.format("raise-level shop"))
        assert code == 0, message
        assert new.ask(f"{ATTACH}.counter('sold').increment()") == 2


def test_a_renewal_that_has_replaced_only_the_citizens_is_rejected(tmp_path: Path) -> None:
    """The coordinator, its deputy, a host and a detached step are still of the old release."""
    packages = Packages(tmp_path, TOO_OLD)
    with cluster(packages) as start_client:
        old, new = start_client(packages.old), start_client(packages.new)
        for client in (old, new):
            load(client, HERE / TOO_OLD / "classes" / "pipelines.py")
        old.ask("begin(island := paxos_ray.launch('shop', 3, progress=False))")
        until(lambda: has_deputy(old))
        citizens = old.ask(CITIZENS)

        packages.install_beside(SERVED)
        old.ask(f"island.ask('renew', float('inf'), {tuple(citizens)})")
        until(lambda: not set(old.ask(CITIZENS)) & set(citizens))
        assert release_of(old, "coordinator") == TOO_OLD

        assert_refused(new, f"{ATTACH}.renew()", "a renewal has not finished")
        between = start_client(packages.of(SERVED))
        between.ask(f"str({ATTACH})")
        between.ask(RENEW)
        until(lambda: has_deputy(between))

        packages.install_beside()
        new.ask(f"str({ATTACH})")
        new.ask(RENEW)
        assert releases_of_citizens(new) == {paxos_ray.__version__}
        results, attempts = new.ask("finish(island)")
        assert results["detached"] is None, "its first attempt has given its outcome"
        assert attempts["detached"] == [["completed"], ["completed"]]
        assert_replicas_agree(new)
