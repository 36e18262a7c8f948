"""An actor is erased on Ray while its step runs, first on a new host and then on an old one."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.released.installed import SERVED, Packages, old_and_new
from tests.support.soon import until

pytestmark = [pytest.mark.slow, pytest.mark.ray]

CUSTOMERS = Path(__file__).with_name("erased_customers.py")


def test_a_running_step_cannot_bring_its_actor_back(tmp_path: Path) -> None:
    packages = Packages(tmp_path, SERVED)
    packages.upgrade()
    with old_and_new(packages) as (old, new):
        new.ask("str(island := paxos_ray.launch('shop', 1, progress=False))")
        old.ask(f"globals().update(runpy.run_path({str(CUSTOMERS)!r}))")
        old.ask("str(paxos_ray.attach('shop').actors('customers', ErasedCustomer, hosts=1))")
        new.ask("str(customers := island.actors('customers'))")

        def erase_during_step(key: str, **options: bool) -> list[str]:
            """Return the outcomes of the step's message and of its call."""
            folder = tmp_path / key
            folder.mkdir()
            outcomes = folder / "outcomes"
            outcomes.touch()
            new.ask(f"str(customers[{key!r}].work.start({str(folder)!r}, **{options!r}))")
            until((folder / "started").exists)
            assert new.ask(f"customers.erase({key!r})")
            (folder / "erased").touch()
            return until(outcomes.read_text).split()

        assert erase_during_step("ann", detached=True, idempotency_keys=False) == ["rejected"] * 2
        pid, _ = new.ask("customers['clerk'].host()")
        packages.install_beside(SERVED)
        new.ask(f"os.kill({pid}, 9)")
        until(lambda: SERVED in new.ask("customers['clerk'].host()"))
        assert "stored" not in erase_during_step("bob")
        assert new.ask("[list(customers), len(customers.runs())]") == [["clerk"], 0]
