"""A citizen that fails stops its island, and nothing else of the program."""

import gc
import os
import shutil
import signal
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

import paxos_ray
from paxos_ray import StorageError
from paxos_ray.citizen.persistence import Persistence
from paxos_ray.embedding.running import live_islands
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.storage.file import CitizenFile
from paxos_ray.storage.state_file import SqliteStateFile
from tests.support.soon import SOON_S, until, waiting_watches

pytestmark = pytest.mark.filterwarnings("error::pytest.PytestUnhandledThreadExceptionWarning")


class Tally:
    def __init__(self):
        self.count = 0

    def add(self):
        self.count += 1
        return self.count


def attach():
    return paxos_ray.attach("shop")


def failing(*_, **__):
    raise StorageError("a file", "disk I/O error")


def await_end(island):
    assert island._running.thread.join(SOON_S)


def open_files(folder):
    paths = (os.path.realpath(f"/proc/self/fd/{each}") for each in os.listdir("/proc/self/fd"))
    return [path for path in paths if path.startswith(str(folder))]


def contents(folder):
    skipped = ".owner", "-spare", "-events"
    files = [each for each in folder.rglob("*") if each.is_file()]
    return {each: each.read_bytes() for each in files if not each.name.endswith(skipped)}


needs_proc = pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="needs /proc")


@pytest.mark.may_log("cannot write its file")
def test_after_a_failed_write_all_calls_raise_and_the_island_can_start_again(embed, monkeypatch):
    island = embed()
    tallies = island.actors("tallies", Tally)
    assert tallies["a"].add() == 1
    island.map("prices").put("tea", 1)
    with ThreadPoolExecutor() as threads, monkeypatch.context() as patch:
        watch = island.map("prices").watch()
        waiting = [threads.submit(next, watch), threads.submit(island.serve_forever)]
        until(lambda: waiting_watches(island))
        patch.setattr(CitizenFile, "write", failing)
        with pytest.raises(StorageError, match=r"has stopped.*disk I/O error.*call embed again"):
            tallies["a"].add()
        assert [type(each.exception(SOON_S)) for each in waiting] == [StorageError] * 2
    for call in (tallies["b"].add, island.counter("other").value, island.status, attach):
        with pytest.raises(StorageError):
            call()
    assert embed().actors("tallies", Tally)["a"].add() == 2


@pytest.mark.may_log("this citizen is stopping")
def test_a_half_applied_entry_reaches_no_file(embed, monkeypatch, tmp_path):
    island = embed()
    sold = island.counter("sold")
    sold.increment()
    apply, at_failure = Replica.apply, []

    def fail(replica, entry):
        applied = apply(replica, entry)
        if replica.query("sold", "value") == 1:
            return applied
        island._running.server.citizen.persistence.disk.flush()
        at_failure.append(contents(tmp_path))
        raise MemoryError

    with monkeypatch.context() as patch:
        patch.setattr(Replica, "apply", fail)
        with pytest.raises(StorageError, match="MemoryError"):
            sold.increment()
        island.shutdown()
    assert [contents(tmp_path)] == at_failure
    assert embed().counter("sold").value() == 2


@pytest.mark.may_log("cannot use its state file")
def test_a_failed_read_of_the_state_file_is_no_outcome(embed, monkeypatch):
    limits = paxos_ray.Limits(cache_bytes=20_000)
    tallies = embed(limits=limits).actors("tallies", Tally)
    paxos_ray.gather(*[tallies[key].add.remote() for key in range(300)]).result()
    embed(limits=limits).shutdown()
    island = embed(limits=limits)
    tallies = island.actors("tallies", Tally)
    assert island.status().citizens[0].state_file_bytes
    with monkeypatch.context() as patch:
        patch.setattr(SqliteStateFile, "get", failing)
        with pytest.raises(StorageError, match="its state file cannot be used"):
            tallies[250].add()
        await_end(island)
    assert embed(limits=limits).actors("tallies", Tally)[250].add() == 2


@pytest.mark.may_log("cannot write its file")
@pytest.mark.parametrize("writes", [True, False])
def test_an_island_stops_when_its_folder_is_deleted(embed, tmp_path, writes):
    island = embed()
    island.counter("sold").increment()
    # Under its own name, the island could add a file while the folder is being emptied.
    shutil.rmtree((tmp_path / "state").rename(tmp_path / "deleted"))
    with pytest.raises(StorageError, match="No such file"):
        island.counter("sold").increment() if writes else island.serve_forever()
    assert embed().counter("sold").increment() == 1


@needs_proc
@pytest.mark.parametrize(
    "name",
    [
        "paxos_ray.citizen.persistence.check_if_suspect",
        "paxos_ray.citizen.persistence.AppliedRecord",
        "paxos_ray.citizen.restart.replay_log",
        "paxos_ray.citizen.citizen.StatusReporter",
        "paxos_ray.embedding.running.end_owner",
    ],
)
def test_a_failed_start_closes_all_files(embed, monkeypatch, tmp_path, name):
    embed().counter("sold").increment()
    embed().shutdown()
    with monkeypatch.context() as patch:
        patch.setattr(name, failing)
        with pytest.raises(StorageError) as _kept_with_its_frames:
            embed()
    assert not open_files(tmp_path) and not live_islands
    assert embed().counter("sold").value() == 1


def test_ctrl_c_during_the_start_frees_the_folder(embed, monkeypatch, request):
    embed().counter("sold").increment()
    embed().shutdown()
    resume, may_go_on = Persistence.resume, threading.Event()
    is_interrupted = threading.Event()

    def interrupt_once(*_):
        signal.signal(signal.SIGINT, lambda *_: None)
        is_interrupted.set()
        raise KeyboardInterrupt

    request.addfinalizer(partial(signal.signal, signal.SIGINT, signal.getsignal(signal.SIGINT)))
    signal.signal(signal.SIGINT, interrupt_once)

    def interrupted(persistence):
        # Python misses a signal that comes just before a thread blocks, until the next one.
        while not is_interrupted.is_set():
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
            is_interrupted.wait(0.1)
        may_go_on.wait()
        resume(persistence)

    with monkeypatch.context() as patch:
        patch.setattr(Persistence, "resume", interrupted)
        with pytest.raises(KeyboardInterrupt):
            embed()
    may_go_on.set()
    assert embed(timeout_s=SOON_S).counter("sold").value() == 1


@needs_proc
def test_many_starts_leave_no_threads_files_or_replicas(embed, tmp_path):
    def use():
        island = paxos_ray.embed("shop", storage=tmp_path / "state")
        island.actors("tallies", Tally)["a"].add()
        island.map("prices").watch()
        replica = weakref.ref(island._running.server.citizen.state)
        island.shutdown()
        return replica

    def threads():
        lasting = "watchdog", "paxos_ray clients"
        return {each for each in threading.enumerate() if each.name not in lasting}

    before = threads()
    states = [use() for _ in range(4)]
    assert not open_files(tmp_path)
    until(lambda: threads() <= before, lambda: threads() - before)
    until(lambda: gc.collect() >= 0 and not any(state() for state in states[:-1]))
