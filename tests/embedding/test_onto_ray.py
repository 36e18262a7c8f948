"""A folder goes from a process onto Ray, and back while its island has one citizen."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing
from pathlib import Path

import pytest
import ray

import paxos_ray
from paxos_ray import StorageError, attach, launch
from paxos_ray.island import launcher
from paxos_ray.remote_clients.stored_folder import StoredFolder
from paxos_ray.storage.file import SUFFIX
from paxos_ray.storage.owner import OWNER
from tests.island.stored_files import is_free
from tests.support.soon import SOON_S, until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::paxos_ray.SharedDisk", "ignore::paxos_ray.FewCitizens"),
]

SECRET = "the secret of this test"

EVENTS_OF_DELAYS = {"silent", "elected", "pause", "quorum_lost", "deputy"}
"""A busy machine can cause these kinds of events in any island on Ray."""


def wait_for_ray(home, begun):
    context = paxos_ray.context()
    if os.getpid() == home:
        context.checkpoint("begun")
        Path(begun).touch()
        until(Path(begun).with_name("stopped").exists)
        return None
    return context.last_checkpoint, context.attempt


class Till:
    def keep(self, counter, other):
        self.counter, self.other = counter, other

    def sell(self):
        return self.counter.increment(), self.other.variables()

    def variables(self):
        return os.environ.get("TILL_FILE"), os.environ.get("TILL_OPTION")

    def pid(self):
        return os.getpid()

    @paxos_ray.workflow
    async def close(self, home, begun):
        return await paxos_ray.step.options(detached=True, attempts=1)(wait_for_ray, home, begun)


def deploy(island, tmp_path):
    options = {"runtime_env": {"env_vars": {"TILL_OPTION": "option"}}}
    return island.actors("tills", Till, hosts=1, env_file=tmp_path / "env", ray_options=options)


def shut_down(island, storage: Path) -> None:
    island.shutdown()
    until(lambda: all(map(is_free, storage.glob(f"*/*{SUFFIX}"))))


def test_actors_runs_and_the_archive_continue(embed, name, tmp_path):
    (tmp_path / "env").write_text("TILL_FILE=file\n")
    options = {"storage": tmp_path / "state", "secret": SECRET, "archive": tmp_path / "archive"}
    island = embed(name, **options)
    tills = deploy(island, tmp_path)
    tills["a"].keep(island.counter("sold"), tills["b"])
    assert tills["a"].sell()[0] == 1
    tills["c"].close.options(run_id="1").start(os.getpid(), str(tmp_path / "begun"))
    until((tmp_path / "begun").exists)
    island.shutdown()
    (tmp_path / "stopped").touch()

    with pytest.raises(paxos_ray.NotAdmitted):
        launch(name, storage=options["storage"])
    island = launch(name, 3, **options)
    try:
        until(lambda: any("TILL_FILE" in alarm for alarm in island.status().alarms))
        tills = deploy(island, tmp_path)
        assert tills["a"].sell() == (2, ("file", "option"))
        assert tills.run("c", "1").result(SOON_S) == ("begun", 1)
        status = island.status()
        nodes = {each.node_id for each in (*status.citizens, *tills.status().hosts)}
        assert nodes == {ray.get_runtime_context().get_node_id()}
        troubles = [event for event in island.events() if event.severity != "info"]
        troubles = [event for event in troubles if "TILL_FILE" not in event.text]
        assert [event for event in troubles if event.kind not in EVENTS_OF_DELAYS] == []
        island.renew()
        assert tills["a"].sell() == (3, ("file", "option"))
    finally:
        shut_down(island, options["storage"])
    assert len(paxos_ray.archived(tmp_path / "archive")) == 1
    with pytest.raises(StorageError, match="it has 3 citizens"):
        embed(name, **options)
    copy = embed(name, storage=tmp_path / "copy", secret=SECRET, from_backup=tmp_path / "archive")
    assert copy.counter("sold").value() == 3


def test_one_citizen_goes_there_and_back_until_it_is_scaled(embed, name, tmp_path):
    storage = tmp_path / "state"
    island = embed(name, archive=tmp_path / "archive")
    assert island.actors("tills", Till, hosts=1)["a"].pid() == os.getpid()
    island.shutdown()
    with pytest.raises(StorageError, match="has the archive"):
        launch(name, 1, storage=storage)
    island = launch(name, 1, storage=storage, archive=False)
    assert island.actors("tills")["a"].pid() != os.getpid()
    with ThreadPoolExecutor(1) as pool:
        serving = pool.submit(island.serve_forever)
        assert not wait([serving], 0.1).done
        shut_down(attach(name), storage)
        assert serving.result(SOON_S) is None

    island = embed(name, archive=False)
    assert island.actors("tills", Till, hosts=1)["a"].pid() == os.getpid()
    island.shutdown()
    island = launch(name, 1, storage=storage, archive=False)
    (storage / name / OWNER).unlink()
    with pytest.raises(StorageError, match="runs on a Ray cluster"):
        embed(name, timeout_s=0.1)
    assert not (storage / name / OWNER).exists()
    island.scale(2)
    shut_down(island, storage)
    for path in storage.glob("*/*"):
        if path.is_file() and not path.name.startswith("founder"):  # as if on another node
            path.unlink()
    with pytest.raises(StorageError, match="it has 2 citizens"):
        embed(name)


KILLED = """
import os, sys, paxos_ray
class Order:
    @paxos_ray.workflow
    async def place(self):
        return await paxos_ray.context().receive("paid")
island = paxos_ray.embed(sys.argv[1], storage=sys.argv[2])
run = island.actors("orders", Order, hosts=1)["ann"].place.options(run_id="1").start()
while run.status().state != "waiting":
    pass
os._exit(9)
"""


def test_the_run_of_a_killed_program_resumes_without_its_class(name, tmp_path):
    killed = subprocess.run([sys.executable, "-c", KILLED, name, tmp_path], timeout=SOON_S)
    assert killed.returncode == 9
    run = launch(name, 1, storage=tmp_path).actors("orders").run("ann", "1")
    run.signal("paid", "card")
    assert run.result(SOON_S) == "card"


def test_ray_leaves_the_folder_to_its_owner(embed, name, tmp_path, monkeypatch):
    monkeypatch.setattr("paxos_ray.coordinator.membership.stored_files.ENDING_S", 0.0)
    storage, owner = tmp_path / "state", f"process {os.getpid()} .* has embedded"
    island = embed(name)
    backup = island.backup(tmp_path).url
    calls = [
        lambda: launch(name, storage=storage),
        lambda: launch(name, storage=storage, get_if_exists=True),
        lambda: paxos_ray.restore(name, backup, storage=storage),
        lambda: paxos_ray.recover(name, storage=storage),
        lambda: paxos_ray.erase(name, storage),
        lambda: paxos_ray.stored_islands(storage, name, check=True),
    ]
    for known in (launcher.embedded_islands, {}):  # as if the owner were another process
        monkeypatch.setattr(launcher, "embedded_islands", known)
        for call in calls:
            with pytest.raises(StorageError, match=owner):
                call()
            until(lambda: not launcher.names(name))
    (listed,) = paxos_ray.stored_islands(storage, check=True)
    assert (listed.running, listed.problem, listed.files[0].problem) == (True, None, None)
    assert name not in paxos_ray.islands()
    assert attach(name).counter("sold").increment() == 1

    island.shutdown()
    (listed,) = paxos_ray.stored_islands(storage, check=True)
    assert (listed.running, listed.problem) == (False, None)
    monkeypatch.setattr(launcher, "await_files", lambda *_: None)  # as if this were no node
    with pytest.raises(StorageError, match=r"(?s)on no node.*backup.*restore"):
        launch(name, storage=storage)
    until(lambda: not launcher.names(name))
    paxos_ray.erase(name, storage)
    assert list(storage.iterdir()) == []


APPLICATION = """
import paxos_ray

def label():
    return "first", prices["tea"].read()

class Price:
    def read(self):
        return 3

class Cart:
    @paxos_ray.workflow(pinned=True)
    async def total(self):
        await paxos_ray.context().receive("go")
        return [await paxos_ray.step.options(detached=each)(label) for each in (False, True)]
"""
EMBEDDING = """
island = paxos_ray.embed({name!r}, storage={storage!r})
prices = island.actors("prices", Price, source=True, hosts=1)
carts = island.actors("carts", Cart, source=True, hosts=1)
"""


def test_a_run_pinned_to_a_module_that_calls_embed_continues(application, name, tmp_path):
    storage = tmp_path / "state"
    shop = application(APPLICATION + EMBEDDING.format(name=name, storage=str(storage)))
    run = shop.carts[1].total.options(run_id="1").start()
    until(lambda: run.status().state == "waiting")
    shop.island.shutdown()
    shop = application(APPLICATION.replace("first", "second"))
    island = launch(name, 1, storage=storage)
    try:
        island.actors("prices", shop.Price, source=True, hosts=1)
        run = island.actors("carts", shop.Cart, source=True, hosts=1).run(1, "1")
        run.signal("go")
        until(lambda: run.status().state in ("completed", "failed", "paused"))
        assert run.status().state == "completed", run.status()
        assert run.result() == [("first", 3)] * 2
    finally:
        shut_down(island, storage)


def test_a_command_that_has_opened_the_folder_leaves_it_to_ray(embed, name, tmp_path):
    storage = tmp_path / "state"
    island = embed(name)
    island.counter("sold").increment()
    island.shutdown()
    with closing(StoredFolder(str(storage))) as folder:
        assert folder.attach(name, None).counter("sold").value() == 1
        island = launch(name, 1, storage=storage)
    assert island.counter("sold").value() == 1
    shut_down(island, storage)
