import asyncio
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

import paxos_ray
from paxos_ray.embedding.server import EmbeddedServer
from tests.support.soon import SOON_S, until
from tests.support.value_files import LOGO


class Order:
    @paxos_ray.workflow
    async def place(self):
        return await paxos_ray.step(abs, -1), await paxos_ray.context().receive("paid")


def test_an_open_run_resumes_on_restart(embed):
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
    with pytest.raises(paxos_ray.NameTaken, match="shut it down first"):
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


def test_a_repeated_call_does_not_ignore_other_options(embed, tmp_path):
    island = embed(session_ms=5_000)
    with pytest.raises(paxos_ray.NameTaken, match=r"different values for session_ms, archive\."):
        embed(archive=tmp_path / "archive")
    with pytest.raises(paxos_ray.NotAdmitted):
        embed(session_ms=5_000, secret="a secret that it has not")
    assert embed(session_ms=5_000, quota_bytes=1 << 30) is island
    assert island.status().quota_bytes == 1 << 30


@pytest.mark.parametrize(
    "options",
    [
        {"storage": None},
        {"storage": "s3://bucket/state"},
        {"hold": True},
        {"at": "5/17"},
        {"accept_loss": True},
        {"keep": 5},
        {"limits": 5},
        {"progress": "yes"},
        {"timeout_s": -1},
    ],
    ids=str,
)
def test_a_bad_argument_changes_nothing(embed, tmp_path, options):
    with pytest.raises(paxos_ray.InvalidArgument):
        embed(**options)
    assert not list(tmp_path.iterdir())


def test_a_change_of_the_working_directory_is_harmless(embed, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    island = embed(storage="state", archive="archive")
    (elsewhere := tmp_path / "elsewhere").mkdir()
    monkeypatch.chdir(elsewhere)
    island.large_map("files").put("logo", LOGO)
    island.shutdown()
    assert not list(elsewhere.iterdir())
    assert embed(archive=tmp_path / "archive").large_map("files").get("logo") == LOGO


def test_any_thread_can_embed_also_in_an_event_loop(embed):
    async def start():
        return embed(quota_bytes=1 << 30)

    with ThreadPoolExecutor(3) as pool:
        islands = {*pool.map(lambda _: asyncio.run(start()), range(3))}
    (island,) = islands
    assert island.counter("visits").increment() == 1


def test_serving_ends_with_a_shutdown(embed):
    island = embed()
    with ThreadPoolExecutor(1) as pool:
        serving = pool.submit(island.serve_forever)
        assert not wait([serving], 0.1).done
        island.shutdown()
        assert serving.result(30) is None


def test_a_stream_of_the_log_ends_with_its_island(embed, monkeypatch):
    asked = []
    real = EmbeddedServer.holders
    monkeypatch.setattr(EmbeddedServer, "holders", lambda *args: asked.append(1) or real(*args))
    island = embed()
    with island.log(timeout_s=SOON_S) as stream:
        until(lambda: len(asked) > 1)  # so the stream waits for new entries
        island.shutdown()
        assert [entry for entry in stream if entry.operations] == []
