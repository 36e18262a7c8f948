"""A worker counts as exited only when it and all its descendants have, with real processes."""

import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest

from paxos_ray import system
from paxos_ray.transport import process_exits
from paxos_ray.transport.process_exits import ProcessTree, await_exits, own_tree
from tests.support.sandboxes import needs_seccomp, with_own_proc
from tests.support.soon import SOON_S, until

# Each `cat` inherits the worker's input, so it runs until the test closes that pipe.
PROGRAM = """
import json, signal, subprocess
from paxos_ray import system
from paxos_ray.transport.process_exits import own_tree
{before}
tree = own_tree("node")
{after}
print(json.dumps(tree), flush=True)
signal.pause()
"""

CHILD = "subprocess.Popen('cat', start_new_session=True)"
ORPHAN = "subprocess.run('exec 3<&0; cat <&3 &', shell=True)"

needs_linux = pytest.mark.skipif(sys.platform != "linux", reason="it marks a running process")


class Worker:
    """A process that describes itself between running the statements `before` and `after`."""

    def __init__(self, cleanup: ExitStack, before: str = "", after: str = "") -> None:
        command = [sys.executable, "-c", PROGRAM.format(before=before, after=after)]
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(command, stdin=pipe, stdout=pipe, start_new_session=True)
        cleanup.enter_context(self.process)
        cleanup.callback(self.process.kill)
        node, view, pids, mark = json.loads(self.process.stdout.readline())
        self.tree = ProcessTree(node, view, tuple(pids), mark)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def stop_descendants(self) -> None:
        self.process.stdin.close()

    def has_exited(self) -> bool:
        (has_exited,) = await_exits([tuple(self.tree)])
        return has_exited


Start = Callable[..., Worker]


@pytest.fixture
def start(monkeypatch: pytest.MonkeyPatch) -> Iterator[Start]:
    monkeypatch.setattr(process_exits, "EXIT_TIMEOUT_S", 0)
    with ExitStack() as cleanup:
        yield lambda **statements: Worker(cleanup, **statements)


def test_a_killed_worker_has_exited_before_its_parent_reaps_it(start: Start) -> None:
    worker = start()
    assert worker.tree.pids == (worker.process.pid,)
    assert not worker.has_exited()
    worker.process.kill()
    until(worker.has_exited)


@pytest.mark.parametrize(
    "statements",
    [{"before": CHILD}, {"after": CHILD}, {"before": ORPHAN}],
    ids=["earlier child", "later child", "earlier orphan"],
)
def test_a_descendant_keeps_its_worker_alive(start: Start, statements: dict[str, str]) -> None:
    worker = start(**statements)
    worker.kill()
    assert not worker.has_exited()
    worker.stop_descendants()
    until(worker.has_exited)


@needs_linux
def test_a_process_that_an_earlier_child_starts_later_keeps_its_worker_alive(start: Start) -> None:
    pool = f"import os, subprocess, sys; os.read(int(sys.argv[1]), 1); {CHILD}"
    before = f"""
import os, sys
waiting, go = os.pipe()
pool = subprocess.Popen([sys.executable, "-c", {pool!r}, str(waiting)], pass_fds=[waiting])
"""
    worker = start(before=before, after="os.write(go, b'1'); assert pool.wait() == 0")
    worker.kill()
    assert not worker.has_exited()
    worker.stop_descendants()
    until(worker.has_exited)


@needs_linux
def test_a_detached_step_keeps_its_mark_and_does_not_give_it_to_its_watcher(start: Start) -> None:
    mark = 7_654_321
    worker = start(before=f"{CHILD}; system.mark_descendants({mark})")
    assert worker.tree.mark == mark
    assert len(worker.tree.pids) == 2
    assert system.marks_of(worker.tree.pids) == {worker.process.pid: mark}


def test_a_worker_in_another_container_never_counts_as_exited(start: Start) -> None:
    worker = start()
    worker.kill()
    elsewhere = worker.tree._replace(view="another view")
    assert await_exits([worker.tree, elsewhere]) == [True, False]


def test_a_check_waits_until_any_worker_has_exited(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    living, dying = start(), start()
    list_processes = system.processes

    def list_then_kill() -> dict[int, system.Process]:
        table = list_processes()
        dying.kill()
        return table

    monkeypatch.setattr(process_exits, "EXIT_TIMEOUT_S", SOON_S)
    monkeypatch.setattr(system, "processes", list_then_kill)
    assert await_exits([living.tree, dying.tree]) == [False, True]


def test_one_scan_that_misses_a_worker_proves_nothing(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    worker = start()
    tables = [system.processes(), {}]
    monkeypatch.setattr(system, "processes", tables.pop)
    assert not worker.has_exited()
    assert tables == []


def test_nothing_is_claimed_if_the_system_cannot_be_read(
    start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail() -> None:
        raise OSError("too many open files")

    worker = start()
    worker.kill()
    monkeypatch.setattr(system, "processes", fail)
    with pytest.raises(OSError, match="too many open files"):
        worker.has_exited()
    monkeypatch.setattr(system, "own_mark", fail)
    assert own_tree("node") is None


CHECK = """
import sys
from paxos_ray import system
from paxos_ray.transport import process_exits
process_exits.EXIT_TIMEOUT_S = 0
unused_pid = 1 << 30
tree = process_exits.ProcessTree("node", system.process_view(), (unused_pid,), 1)
print(*process_exits.await_exits([tree]), process_exits.own_tree("node") is not None)
"""


@pytest.mark.parametrize(
    ("options", "is_confirmed"), [("hidepid=0", True), ("hidepid=1", False), ("hidepid=2", False)]
)
def test_no_exit_is_confirmed_if_proc_may_hide_a_descendant(
    options: str, is_confirmed: bool
) -> None:
    command = [*with_own_proc(options), sys.executable, "-c", CHECK]
    assert subprocess.check_output(command, text=True).split() == [str(is_confirmed)] * 2


@needs_seccomp
def test_no_exit_is_confirmed_under_gvisor_where_a_fork_has_no_mark() -> None:
    program = f"from tests.support.sandboxes import imitate_gvisor; imitate_gvisor(){CHECK}"
    assert subprocess.check_output([sys.executable, "-c", program]).split() == [b"False"] * 2
