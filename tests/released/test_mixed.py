"""Citizens with the served release and with this one form one island, and install each other's
snapshots."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.released.installed import SERVED, Packages, cluster

pytestmark = [pytest.mark.slow, pytest.mark.ray]

FILL = (
    "stock.transaction([], [('put', str(key), [key], None, key % 9 == 0) for key in range(4000)])",
    "[each.result(LIMIT_S) for each in [jobs.offer.remote(n, n % 3) for n in range(700)]]",
    "jobs.take()",
    "till.acquire()",
    "inventory.take('rope', 2)",
)
"""Calls that fill all objects. Those that are stored in pages get several pages."""

DIGESTS = "[each.digest for each in island.settled(LIMIT_S).citizens]"
REPLACE = "os.kill(island.status().citizens[-1].pid, 9)"


def test_citizens_of_both_releases_reach_the_same_state(tmp_path: Path) -> None:
    packages = Packages(tmp_path, SERVED)
    with cluster(packages) as start_client:
        old = start_client(packages.old)

        def check(what: str) -> None:
            old.ask("stock.delete('7'), stock.put('7', 8), sold.increment()")
            old.ask("jobs.put(0), jobs.take()")
            digests = old.ask(DIGESTS)
            assert len(digests) == 3 and len(set(digests)) == 1, what

        old.ask("str(island := paxos_ray.launch('shop', 3, progress=False))")
        for name, made in {
            "stock": "island.map('stock')",
            "jobs": "island.queue('jobs')",
            "till": "island.lock('till')",
            "sold": "island.counter('sold')",
            "inventory": "island.deploy('inventory', Inventory, rope=5)",
        }.items():
            old.ask(f"str({name} := {made})")
        for call in FILL:
            old.ask(f"str({call})")
        check("all are of the old release")

        packages.upgrade()
        old.ask(REPLACE)
        check("one of this release has loaded the state of an old one")

        packages.downgrade()
        for _ in range(2):  # until both citizens from before the upgrade are replaced
            old.ask(REPLACE)
            check("old ones have loaded what one of this release may have given them")

        packages.upgrade()
        old.ask("str(island.renew(timeout_s=LIMIT_S, progress=False))")
        check("all are of this release")
        assert old.ask("stock.delete_prefix('')") == 4000
        assert old.ask("jobs.clear()") > 600
        check("after calls with too many events to publish")
