"""Open runs of an earlier release continue with their limits, schedules and checkpoints: from the
files that `pipelines.py` wrote, and through a live upgrade."""

from __future__ import annotations

import shutil
import time
from pathlib import Path

import pytest

import paxos_ray
from tests.released.installed import SERVED, Failed, Packages, old_and_new, release_of
from tests.released.old_python import has_old_code
from tests.released.shop import HERE, shop_module
from tests.support.soon import until

pytestmark = [pytest.mark.slow, pytest.mark.ray]

PARCELS = HERE / "parcels.py"
SAVED = {"epoch": 7}
RESULTS = {
    "detached": SAVED,
    "next": None,
    "in_host": SAVED,
    "rated": [1, 2],
    "parent": "signal",
    "child": "signal",
    "queued": None,
}
ONCE = ["completed"]
TWICE = ["lost", "completed"]
PAYMENTS = 5  # one for each run of `train`, and one for the child


@pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk", "ignore::paxos_ray.FewCitizens")
@pytest.mark.parametrize("stored", sorted(HERE.glob("*/pipelines")), ids=lambda p: p.parent.name)
def test_stored_runs_continue(stored: Path, name: str, tmp_path: Path) -> None:
    shutil.copytree(stored, tmp_path / name)
    island = paxos_ray.launch(name, 1, storage=tmp_path)
    group = island.actors("pipelines")
    gpu = group.status().limits["gpu"]
    assert (gpu.at_once, gpu.running + gpu.waiting) == (1, 2)
    assert group.run("queued", "open").status().state == "queued"

    with shop_module(stored.parent, "pipelines") as shop:
        if has_old_code(stored.parent):
            island.actors("pipelines", shop.Pipeline)
        results, attempts = shop.finish(island)
    assert results == RESULTS
    assert attempts["detached"] == attempts["in_host"] == [ONCE, TWICE]
    assert island.counter("payments").value() == PAYMENTS
    training = group.run("detached", "open")
    assert [item.value for item in training.follow()] == ["begun"]
    assert training.steps()[-1].label == "training"
    assert group.run("child", "open").parent() == group.run("parent", "open")

    (timer,) = group.inspect("clock").timers
    assert (timer.cron, timer.zone) == ("* * * * *", "Europe/Berlin")
    until(lambda: group.inspect("clock").timers[0].due.timestamp() > time.time())


def test_runs_continue_through_a_live_upgrade(tmp_path: Path) -> None:
    packages = Packages(tmp_path, SERVED)
    program = HERE / SERVED / "classes" / "pipelines.py"
    with old_and_new(packages) as (old, new):
        for client in (old, new):
            client.ask(f"globals().update(runpy.run_path({str(program)!r}))")
        old.ask("begin(paxos_ray.launch('shop', 3, progress=False))")
        # Otherwise the rate would let a run end if the upgrade took a minute.
        old.ask("paxos_ray.attach('shop').actors('pipelines').stop_admission('model')")
        new.ask("str(group := (island := paxos_ray.attach('shop')).actors('pipelines'))")
        hosts = "[host.pid for host in group.status().hosts]"
        process = "group.run('detached', RUN_ID).steps()[-1].attempts[-1].pid"
        old_hosts = new.ask(hosts)
        old_process = new.ask(process)

        for client in (old, new):
            client.ask(f"globals().update(runpy.run_path({str(PARCELS)!r}))")

        packages.install_beside()
        new.ask("str(island.renew(timeout_s=LIMIT_S, progress=False))")
        assert not set(new.ask(hosts)) & set(old_hosts)
        assert release_of(new, "coordinator") == paxos_ray.__version__
        assert new.ask(process) == old_process is not None
        assert new.ask("[(gpu := group.status().limits['gpu']).running, gpu.waiting]") == [1, 1]
        assert new.ask("group.run('queued', RUN_ID).status().state") == "queued"
        assert new.ask("[timer.cron for timer in group.inspect('clock').timers]") == ["* * * * *"]

        new.ask("group.resume_admission('model')")
        results, attempts = new.ask("finish(island)")
        assert results == {**RESULTS, "detached": None}, "its first attempt has gone on"
        assert attempts["detached"] == [ONCE, ONCE]
        assert attempts["in_host"] == [ONCE, TWICE]
        in_host = "paxos_ray.attach('shop').actors('pipelines').run('in_host', RUN_ID).steps()[-1]"
        lost, completed = new.ask(f"[each.pid for each in {in_host}.attempts]")
        assert lost in old_hosts and completed not in (None, *old_hosts)
        assert old.ask(f"len({in_host}.attempts)") == 2
        assert new.ask("island.counter('payments').value()") == PAYMENTS
        assert old.ask("paxos_ray.attach('shop').counter('checkpoints').value()") == 4

        keyed = "paxos_ray.attach('shop').actors('pipelines')['ann'].schedule"
        keyed += ".options(idempotency_key='once')()"
        old.ask(keyed)
        assert new.ask("group.erase('ann')")
        with pytest.raises(Failed, match="ActorErased"):
            old.ask(keyed)

        new.ask("str(deploy_parcels(island))")
        assert old.ask("follow_parcel(paxos_ray.attach('shop'))") == ["sent", "paid"]
        assert new.ask("island.actors('parcels').erase('parcel')")
        assert old.ask("paxos_ray.attach('shop').actors('parcels')['parcel'].now()") == "new"
        new.ask(f"str(island.backup({str(tmp_path / 'backup')!r}, progress=False))")
