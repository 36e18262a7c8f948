import subprocess
import sys

import pytest

import paxos_ray


class Order:
    @paxos_ray.workflow
    async def place(self):
        return await paxos_ray.step(abs, -1), await paxos_ray.context().receive("paid")


def test_an_open_run_goes_on_at_the_next_start(embed):
    island = embed()
    island.counter("visits").increment(2)
    island.actors("orders", Order)["ann"].place.options(run_id="1").start()
    island.shutdown()
    with pytest.raises(paxos_ray.IslandShutDown):
        island.counter("visits").value()

    island = embed()
    run = island.actors("orders", Order).run("ann", "1")
    run.signal("paid", "card")
    assert (run.result(30), island.counter("visits").value()) == ((1, "card"), 2)


def test_the_process_finds_its_island_again(embed, tmp_path):
    island = embed()
    assert paxos_ray.attach("shop") is island
    assert embed(storage=f"{tmp_path}/./state/") is island
    with pytest.raises(paxos_ray.NameTaken, match="shut that down first"):
        embed(storage=tmp_path / "other")


def test_what_needs_a_cluster_shows_the_call_of_launch(embed):
    with pytest.raises(paxos_ray.ClusterTooSmall, match=r"launch\('shop', storage=.*citizens=3\)"):
        embed().scale(3)


def test_a_program_does_not_import_ray(tmp_path):
    program = f"""
import sys, paxos_ray
class Tally:
    def double(self, number): return 2 * number
island = paxos_ray.embed("shop", storage={str(tmp_path)!r})
print(island.actors("tallies", Tally)["a"].double(2), island.status().health, "ray" in sys.modules)
"""
    ended = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )
    assert ended.stdout == "4 healthy False\n"
