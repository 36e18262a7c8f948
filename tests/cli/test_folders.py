"""Commands with `--address FOLDER`, with and without a program that embeds the island."""

import json
import os
import re
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

import paxos_ray
from paxos_ray.cli import folders
from paxos_ray.cli.exit_codes import Exit
from paxos_ray.cli.ui.live import live_endpoints
from paxos_ray.embedding import command_server
from paxos_ray.embedding.ownership import current_owner
from paxos_ray.lines import local
from paxos_ray.lines.handshake import Handshake
from paxos_ray.machines.level import OLDEST_SERVED
from paxos_ray.remote_clients import stored_folder
from paxos_ray.remote_clients.stored_folder import StoredFolder
from tests.released.installed import SERVED
from tests.support.logged_errors import python_path
from tests.support.soon import SOON_S, until

RELEASED = Path(__file__).parents[1] / "released"
SECRET = "0123456789abcdef"


class Order:
    def __init__(self):
        self.items = []

    def add(self, item):
        self.items.append(item)
        return len(self.items)

    @paxos_ray.workflow
    async def approve(self):
        return await paxos_ray.context().receive("answer")


@paxos_ray.replicated
class Bell:
    def __init__(self):
        self.rings = 0

    def wind(self):
        paxos_ray.context().every(20, self.ring)

    def ring(self):
        self.rings += 1

    @paxos_ray.query
    def count(self):
        return self.rings


@pytest.fixture
def embed(tmp_path, monkeypatch):
    """Embeds "shop" in the folder `state` of the working directory."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(stored_folder, "_RELOAD_S", 0.0)
    monkeypatch.setattr(command_server, "_RETURN_TIMEOUT_S", SOON_S)
    made = []

    def embed(**options):
        made.append(paxos_ray.embed("shop", storage="state", storage_sync=False, **options))
        return made[-1]

    yield embed
    for island in made:
        island.shutdown()


@pytest.fixture
def owner(embed):
    island = embed()
    island.actors("orders", Order)["ann"].approve.options(run_id="r").start()
    island.counter("sold").increment(3)
    until(lambda: island.actors("orders").run("ann", "r").status().waits_for)
    return island


@pytest.fixture
def run(program):
    return lambda line, *more: program(*line.split(), *more, "--address", "state")


def attached(secret=None):
    folder = StoredFolder("state")
    return closing(folder), folder.attach("shop", secret)


@pytest.mark.parametrize("is_running", [True, False])
def test_commands_read_and_write(owner, embed, run, is_running):
    if not is_running:
        owner.shutdown()
    for line, expected in {
        "status": "shop",
        "status shop --json": '"island": "shop"',
        "top shop --count 1": "shop",
        "events shop": "",
        "objects shop": "sold",
        "actors shop": "orders",
        "actors keys shop orders": "ann",
        "actors inspect shop orders ann": "items",
        "actors activity shop orders": "",
        "runs ls shop orders": "approve",
        "runs show shop orders ann r": "answer",
        "messages dead shop --actors orders": "",
        "counter increment shop sold": "4",
        "counter value shop sold": "4",
        "map put shop prices rope cheap": "",
        "queue put shop jobs pack": "",
        "queue take shop jobs": "pack",
        "actors send shop orders bob add rope": "",
        "runs start shop orders cy approve --id s": "s",
        "runs cancel shop orders cy s": "1",
        "actors cancel shop orders ann": "0",  # after the signal, it could find a turn
        "runs signal shop orders ann r answer yes": "",
        "actors limit shop orders max_runs --at-once 5": "",
        "quota shop": "",
        "backup shop shop.backup": "",
    }.items():
        result = run(line)
        assert (result.code, expected in result.out) == (0, True), (line, result)
    orders = embed().actors("orders", Order)
    assert orders.run("ann", "r").result(SOON_S) == "yes"
    until(lambda: orders.inspect("bob") and orders.inspect("bob").attributes == {"items": ["rope"]})
    assert Path("shop.backup").stat().st_size


class Model:
    def __init__(self):
        self.weights = os.urandom(5_000_000)

    def load(self):
        pass


def test_commands_mention_what_is_stored_outside_a_pickle_or_backup(owner, run):
    assert ".values" not in run("backup shop small.backup").err
    owner.actors("models", Model)["a"].load()
    assert "and 5,000,000 in arrays" in run("actors inspect shop models a").out
    assert "large.backup.values/" in run("backup shop large.backup").err


class Family:
    @paxos_ray.workflow
    async def parent(self):
        return await paxos_ray.step(paxos_ray.context().actors["child"].child)

    @paxos_ray.workflow
    async def child(self):
        return await paxos_ray.context().receive("answer")


def test_parents_and_children_are_cancelled_without_the_program(embed, run):
    families = embed().actors("families", Family)
    families["parent"].parent.start()
    until(lambda: [each.state for each in families.runs(key="child")] == ["waiting"])
    embed().shutdown()
    result = run("runs cancel shop families --state waiting --state running --yes --timeout 60")
    assert (result.code, "Cancelled 2 runs." in result.err) == (0, True), result
    families = embed().actors("families", Family)
    until(lambda: all(each.has_ended for each in families.runs()))
    assert [each.state for each in families.runs()] == ["cancelled"] * 2


KILLED = """
import os, signal, paxos_ray

def pack():
    input()
    os.kill(os.getpid(), signal.SIGKILL)

class Order:
    @paxos_ray.workflow
    async def ship(self):
        await paxos_ray.step(paxos_ray.context().actors["bob"].prepare)

    @paxos_ray.workflow
    async def prepare(self):
        await paxos_ray.step(pack)

island = paxos_ray.embed("shop", storage="state", storage_sync=False)
island.actors("orders", Order, max_runs=5)["ann"].ship.options(run_id="r").start()
print(flush=True)
island.serve_forever()
"""


@pytest.mark.slow
def test_no_command_shows_a_killed_program_as_running(embed, run):
    command, env = [sys.executable, "-c", KILLED], os.environ | {"PYTHONPATH": python_path()}
    with subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as ran:
        try:
            ran.stdout.readline()
            child = until(lambda: run("runs ls shop orders --key bob").out).split("\t")[2]
            show = f"runs show shop orders bob {child}"
            until(lambda: "step pack, running" in run(show).out)
            alive = run(show)
            assert f"process {ran.pid} on node" in alive.out and not alive.err
            assert "pending" not in alive.out
            ran.communicate(b"\n", SOON_S)
        finally:
            ran.kill()
    for line, expected in {
        "runs ls shop orders --key bob --state running": "prepare\tinterrupted",
        show: "step pack, interrupted",
        f"{show} --all": "prepare: interrupted",
        "runs show shop orders ann r": "prepare, interrupted",
        "actors shop": "0 of ",
        "actors inspect shop orders bob": "without a host",
        "actors activity shop orders": "interrupted",
        "actors limit shop orders max_runs --at-once 6": "0 of ",
        f"runs signal shop orders bob {child} go": "Sent the signal",
        f"runs cancel shop orders bob {child}": "1",
    }.items():
        code, out, err = run(line)
        notice, _, more = err.partition("\n")
        assert code == 0 and notice.startswith("No program is running"), line
        shown = (out + more).replace("running turns", "")
        assert expected in shown, (line, shown)
        assert not re.search("running|runs in host|not responding", shown, re.I), (line, shown)
    assert "pending: cancellation, 1 signal\n" in run(show).out
    printed = json.loads(run(show, "--json").out)
    assert (printed["status"]["state"], printed["host"]) == ("running", None)
    for line in ("status shop", "actors shop"):
        assert json.loads(run(line, "--json").out)["actors"][0]["hosts"] == []
    folder, island = attached()
    with folder:
        until(lambda: island.status().leader)  # a command can report before it leads
        for line in ("status shop", "top shop --count 1"):
            assert re.search(r"leader\W+none", run(line).out), line


def test_the_log_has_the_entries_since_the_start(owner, run):
    assert run("log shop --since earliest --count 1 --timeout 60").out
    owner.shutdown()
    result = run("log shop --since earliest --timeout 0.1")
    assert "No program is running" in result.err


def test_a_call_reaches_the_hosts_of_the_program(owner, run):
    assert run("actors call shop orders bob add rope").out == "1\n"
    assert owner.actors("orders")["bob"].add("tea") == 2


def test_an_actor_is_erased_without_the_program(owner, run):
    owner.shutdown()
    assert [run("actors erase shop orders ann").out for _ in range(2)] == ["1\n", "0\n"]


@pytest.mark.parametrize(
    "line",
    [
        "actors call shop orders bob add rope",
        "actors scale shop orders 2",
        "actors delete shop orders ann",
        "actors drop shop orders ann 1",
        "runs start shop orders cy approve --wait",
        "runs restart-step shop orders ann r pay",
        "runs move shop orders ann r",
        "call shop bell wind",
        "messages revive shop",
        "release shop",
    ],
)
def test_work_that_needs_the_program_is_rejected_without_it(owner, run, line):
    owner.deploy("bell", Bell)
    owner.shutdown()
    result = run(line)
    assert (result.code, "is not running: start it" in result.err) == (Exit.REFUSED, True), result


@pytest.mark.parametrize(
    ("line", "code", "advice"),
    [
        ("scale shop 3", Exit.REFUSED, "paxos_ray.launch('shop', storage='state', citizens=3)"),
        ("autoscale shop 3 5 --reads-per-citizen 9", Exit.REFUSED, "paxos_ray.launch("),
        ("renew shop", Exit.REFUSED, "paxos_ray.launch("),
        ("recover shop", Exit.REFUSED, "paxos_ray.launch("),
        ("chaos shop", Exit.REFUSED, "paxos_ray.launch("),
        ("shutdown shop", Exit.REFUSED, "stop its program"),
        ("deploy shop orders app:Order", Exit.REFUSED, "restart the program"),
        ("runs logs shop orders ann r", Exit.REFUSED, "in its program"),
        ("launch shop", Exit.USAGE, "--storage"),
        ("storage ls --storage state", Exit.USAGE, "not --address"),
        ("demo", Exit.USAGE, "leave out --address"),
        ("http shop orders app:Order --method add --storage x", Exit.USAGE, "--storage"),
    ],
)
def test_commands_for_clusters_say_what_to_do(embed, run, line, code, advice):
    Path("state").mkdir()
    result = run(line)
    assert (result.code, advice in result.err) == (code, True), result


def test_any_spelling_finds_the_folder(owner, program, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    Path("a link").symlink_to("state")
    for address in ("./state/", "~/state", tmp_path / "state", "a link", f"file:{tmp_path}/state"):
        assert program("counter", "value", "shop", "sold", "--address", address).out == "3\n"


@pytest.mark.parametrize(
    "address", [None, "", "auto", "local", "head:6379", "[::1]:6379", "ray://h:1", "a:b/c@h:1"]
)
def test_addresses_of_ray_are_no_folders(address):
    assert not folders.is_folder(address)


def test_a_mistake_creates_nothing(embed, program, tmp_path):
    embed().shutdown()
    before = sorted(tmp_path.rglob("*"))
    for island, address, code, advice in [
        ("shop", "stat", Exit.NO_CLUSTER, "there is no directory"),
        ("shop", "state/shop", Exit.NO_CLUSTER, f"--address {tmp_path.resolve() / 'state'}"),
        ("shpo", "state", Exit.REFUSED, "only 'shop'"),
    ]:
        result = program("status", island, "--address", address)
        assert (result.code, advice in result.err) == (code, True), result
    assert sorted(tmp_path.rglob("*")) == before


def test_a_folder_with_several_citizens_is_rejected_and_keeps_its_files(embed, run):
    shutil.copytree(RELEASED / "storage-4" / "shop", "state/shop")
    result = run("status shop")
    assert (result.code, "it has 3 citizens" in result.err) == (Exit.REFUSED, True)
    assert not Path("state/shop/.owner").exists()


def test_a_visit_keeps_the_feature_level(embed):
    shutil.copytree(RELEASED / f"{SERVED}-py3.14" / "pipelines", "state/pipelines")
    with closing(StoredFolder("state")) as folder:
        island = folder.attach("pipelines", None)
        assert island.counter("sold").increment() == 1
        assert island._client.level == OLDEST_SERVED


def test_a_long_path_and_a_copy(embed, program):
    original = embed()
    original.counter("sold").increment()
    original.shutdown()
    copy = Path("x" * 200)
    shutil.copytree("state", copy)
    embed().counter("sold").increment()
    shutil.copy("state/shop/.owner", copy / "shop")
    assert program("counter", "value", "shop", "sold", "--address", copy).out == "1\n"


@pytest.mark.parametrize("is_running", [True, False])
def test_an_island_with_a_secret_needs_it(embed, run, monkeypatch, is_running):
    island = embed(secret=SECRET)
    if not is_running:
        island.shutdown()
    assert "has a secret" in run("objects shop").err
    monkeypatch.setenv("PAXOS_RAY_SECRET", SECRET.upper())
    assert "wrong secret" in run("objects shop").err
    monkeypatch.setenv("PAXOS_RAY_SECRET", SECRET)
    assert run("counter increment shop sold").out == "1\n"


def test_a_command_using_another_protocol_is_rejected(embed, run, monkeypatch):
    embed()
    monkeypatch.setattr(stored_folder, "PROTOCOL", 2)
    result = run("objects shop")
    assert (result.code, "restart the program" in result.err) == (Exit.REFUSED, True)


@pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="it needs root on Linux")
def test_another_user_gets_no_line_even_with_the_key(embed):
    embed()
    _, address = current_owner(Path("state/shop"))
    hello, name = Handshake(address.key).hello(), local._address(address.key)
    for user, is_answered in ((0, True), (65534, False)):
        greeting = (
            f"import os, socket; s = socket.socket(socket.AF_UNIX); os.setuid({user}); "
            f"s.connect({name!r}); s.sendall({hello!r}); assert s.recv(100)"
        )
        ran = subprocess.run([sys.executable, "-c", greeting], capture_output=True, check=False)
        assert (ran.returncode == 0) == is_answered, ran.stderr


def test_without_abstract_sockets_only_the_user_can_open_the_file(embed, run, monkeypatch):
    monkeypatch.setattr("paxos_ray.system.LINUX", False)
    island = embed()
    folder = Path(current_owner(Path("state/shop"))[0].socket_path).parent
    assert folder.stat().st_mode & 0o777 == 0o700
    assert run("counter increment shop sold").out == "1\n"
    island.shutdown()
    assert not folder.exists()


def test_a_visit_fires_no_timer_and_a_read_writes_nothing(embed):
    owner = embed()
    bell = owner.deploy("bell", Bell)
    bell.wind()
    until(bell.count)
    owner.shutdown()
    folder, island = attached()
    with folder:
        rings = island.get("bell").count()
        applied = island.status().citizens[0].applied
        time.sleep(0.2)
        assert island.status().citizens[0].applied == applied
        island.counter("sold").increment()
        assert island.get("bell").count() == rings
    bell = embed().get("bell")
    until(lambda: bell.count() > rings)


def test_a_command_keeps_its_lock_and_its_stream_while_the_island_changes_hands(embed):
    owner = embed()
    folder, island = attached()
    with folder as opened, island.log() as stream, ThreadPoolExecutor() as pool:
        token = island.lock("till").acquire()
        increments = pool.submit(lambda: [island.counter("n").increment() for _ in range(200)])
        for _ in range(2):
            owner.shutdown()
            until(lambda: not opened.has_program("shop"))
            owner = embed(timeout_s=0)
            until(lambda: opened.has_program("shop"))
            island.lock("till").renew(token)
        assert increments.result() == list(range(1, 201))
        end = owner.status().citizens[0].applied
        assert any(record.position >= end for record in stream)
    assert owner.lock("till").acquire(timeout_s=30) > token  # before its session would expire


def test_large_values_pass_through_the_socket(embed):
    value = bytes(3 << 20)
    embed().shutdown()
    folder, island = attached()
    with folder:
        island.large_map("files").put("a", value)
        assert embed().large_map("files").get("a") == value
        assert island.large_map("files").get("a") == value


def test_a_second_command_outlives_the_first(embed):
    embed().shutdown()
    first_folder, first = attached()
    second_folder, second = attached()
    with second_folder:
        with first_folder:
            token = second.lock("till").acquire()
            assert first.counter("sold").increment() == 1
        second.lock("till").renew(token)
        assert second.counter("sold").increment() == 2


@pytest.mark.parametrize("changes_hands", [False, True])
def test_a_dead_command_keeps_no_lock(embed, monkeypatch, changes_hands):
    monkeypatch.setattr(command_server, "_RETURN_TIMEOUT_S", 0.0)
    owner = embed(session_ms=3_600_000)
    folder, island = attached()
    with folder as opened:
        island.lock("till").acquire()
        proxy, _ = opened._attached["shop"]
        if changes_hands:
            monkeypatch.setattr(stored_folder, "_RELOAD_S", SOON_S)
            owner.shutdown()
        proxy.fail(paxos_ray.IslandShutDown("killed"))
        embed(session_ms=3_600_000).lock("till").acquire(timeout_s=SOON_S)


def test_the_live_page_shows_the_folder(owner):
    with folders.opened("state"):
        endpoints = live_endpoints(folders.islands)
        for health in ("healthy", "stopped"):
            until(lambda: endpoints["islands"]()[0]["health"] == health)  # noqa: B023
            assert "approve" in json.dumps(endpoints["runs"]("shop"), default=str)
            owner.shutdown()
