"""`paxos-ray lock`: no process of the command outlives the lock. The island is one without Ray."""

import os
import pty
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from paxos_ray import system, testing
from paxos_ray.cli.commands import lock
from paxos_ray.cli.commands.lock_supervisor import Descendants
from paxos_ray.cli.output.render import only_results
from tests.cli.processes import LOCK_PROGRAM, is_running
from tests.shown import ROOT
from tests.support.logged_errors import python_path
from tests.support.soon import SOON_S, until

FAMILY = f"""
sleep 300 & echo $! >> pids
(sleep 300 & echo $! >> pids)
sh -c 'trap "" TERM; echo $$ >> pids; exec sleep 300' &
{sys.executable} -Sc 'import os; os.setsid(); print(os.getpid(), flush=True); os.execlp("sleep", "sleep", "300")' >> pids &
echo $$ >> pids
wait
"""  # noqa: E501
"""A script with a child, an orphan, a child that ignores SIGTERM, and one in another session."""

MEMBERS = 5


@pytest.fixture(autouse=True)
def _folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", python_path(ROOT))
    Path("pids").touch()


@pytest.fixture
def shop(monkeypatch: pytest.MonkeyPatch) -> Iterator[testing.LocalIsland]:
    with testing.island("shop") as island:
        monkeypatch.setattr(lock.cluster, "running", lambda _: only_results(sys.stderr))
        monkeypatch.setattr(lock.secret, "attach", lambda _: island)
        monkeypatch.setattr(lock, "session_s", lambda _: 600.0)
        monkeypatch.setattr(lock, "_terminal_group", lambda: 0)
        yield island


@pytest.fixture(params=["linux", "portable"])
def _each_system(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param == "portable":
        hidden = "import paxos_ray.system; paxos_ray.system.LINUX = False; "
        monkeypatch.setattr(lock, "_SUPERVISOR", hidden + lock._SUPERVISOR)


@pytest.fixture
def run(shop: testing.LocalIsland, program: Any) -> Callable[..., Any]:
    """A function that runs a script under the lock. Once that has written `count` process ids,
    another thread calls `then`."""

    def run(script: str, then: Callable[[], Any], count: int = MEMBERS, grace: float = 0.2) -> Any:
        with ThreadPoolExecutor(1) as thread:
            done = thread.submit(lambda: (started(count), then()))
            ran = program("lock", "shop", "till", "--grace", grace, "--", "sh", "-c", script)
        done.result()
        return ran

    return run


def pids() -> list[int]:
    return [int(pid) for pid in Path("pids").read_text().split()]


def started(count: int = MEMBERS) -> None:
    until(lambda: len(pids()) >= count)


def running() -> list[int]:
    return [pid for pid in pids() if is_running(pid)]


def command(script: str, session_s: float = 600.0) -> list[str]:
    """The command line of a process that runs the script under a lock."""
    return [sys.executable, "-c", LOCK_PROGRAM, str(session_s), script]


@pytest.mark.slow
def test_a_command_holds_a_lock(shop: testing.LocalIsland, program: Any) -> None:
    ran = program("lock", "shop", "till", "--", "sh", "-c", "exit $((PAXOS_RAY_TOKEN + 6))")
    assert (ran.code, ran.err) == (7, "")
    assert program("lock", "shop", "till", "--", "sh", "-c", "kill -PIPE $$").code == 141
    assert shop.lock("till").holder() is None
    shop.another_client().lock("till").acquire()
    assert program("lock", "shop", "till", "--timeout", "0.1", "--", "true").code == 5
    ran = program("lock", "shop", "other", "--", "no-such-command")
    assert (ran.code, "no-such-command cannot be run" in ran.err) == (4, True)
    assert shop.lock("other").holder() is None


@pytest.mark.slow
@pytest.mark.usefixtures("_each_system")
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP])
def test_after_a_signal_all_processes_exit_before_the_next_holder_starts(
    shop: testing.LocalIsland, run: Any, number: int, request: pytest.FixtureRequest
) -> None:
    def interrupt() -> None:
        os.kill(os.getpid(), number)
        with shop.another_client().lock("till").held(timeout_s=SOON_S):
            assert running() == []

    before = signal.signal(number, signal.SIG_DFL)  # `nohup` ignores SIGHUP
    request.addfinalizer(lambda: signal.signal(number, before))
    assert run(FAMILY, interrupt).code == 128 + number


def test_a_script_can_clean_up(run: Any) -> None:
    script = "trap 'sleep 0.2 && touch clean; exit' TERM; echo $$ >> pids; sleep 300 & wait"
    ran = run(script, lambda: os.kill(os.getpid(), signal.SIGTERM), count=1, grace=SOON_S)
    assert (ran.code, Path("clean").exists()) == (143, True)


def test_a_signal_counts_even_if_it_does_not_wake_the_main_thread(run: Any) -> None:
    """It may reach another thread, or the main one just before it starts to wait."""

    def interrupt() -> None:
        signal.pthread_kill(threading.get_ident(), signal.SIGTERM)
        until(lambda: not running())

    assert run("echo $$ >> pids; exec sleep 100", interrupt, count=1).code == 143


def test_parents_are_signalled_before_their_children(monkeypatch: pytest.MonkeyPatch) -> None:
    parents = {10: 20, 20: 30, 30: 5, 40: 30}
    table = {pid: system.Process(parent, 30, 1) for pid, parent in parents.items()}
    monkeypatch.setattr(system, "processes", lambda: table)
    assert list(Descendants(5, 30, 0, False).find()) == [30, 20, 40, 10]


@pytest.mark.slow
@pytest.mark.parametrize(
    "lose",
    [
        lambda shop: shop.another_client().lock("till").revoke(1),
        lambda shop: shop.end_session(),
        lambda shop: shop.another_client().retire("till"),
        lambda shop: shop.shutdown(),
    ],
    ids=["revoked", "session ended", "retired", "shut down"],
)
def test_all_processes_exit_when_the_lock_is_lost(
    shop: testing.LocalIsland, run: Any, lose: Any
) -> None:
    ran = run(FAMILY, lambda: lose(shop), grace=10 * SOON_S)
    assert (ran.code, "lock 'till' was lost" in ran.err, running()) == (4, True, [])


@pytest.mark.slow
@pytest.mark.usefixtures("_each_system")
def test_children_that_outlive_the_script_are_stopped(run: Any) -> None:
    ran = run("sleep 300 & echo $! >> pids; exit 3", lambda: None, count=1)
    assert (ran.code, "stopped 1 process" in ran.err, running()) == (3, True, [])


@pytest.mark.slow
def test_they_are_reported_if_the_grace_period_passes_during_a_scan(
    run: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    slow = "import time, paxos_ray.system as system; scan = system.processes; "
    slow += "system.processes = lambda: time.sleep(1.3) or scan(); "
    monkeypatch.setattr(lock, "_SUPERVISOR", slow + lock._SUPERVISOR)
    ran = run("sleep 300 & echo $! >> pids; exit 3", lambda: None, count=1)
    assert (ran.code, "stopped 1 process" in ran.err, running()) == (3, True, [])


def test_a_daemon_outlives_a_command_that_exits_by_itself(run: Any) -> None:
    daemon = "import subprocess as s; print(s.Popen(['sleep', '300'], start_new_session=True).pid)"
    ran = run(f'{sys.executable} -Sc "{daemon}" >> pids', lambda: None, count=1)
    (pid,) = running()
    os.kill(pid, signal.SIGKILL)
    assert (ran.code, ran.err) == (0, "")


def test_all_processes_exit_when_the_supervisor_is_killed(run: Any) -> None:
    def kill() -> None:
        until(Path("supervisor").read_text)
        os.kill(int(Path("supervisor").read_text()), signal.SIGKILL)

    ran = run(f"echo $PPID > supervisor; {FAMILY}", kill)
    assert (ran.code, running()) == (6, [])


@pytest.mark.slow
def test_all_processes_exit_when_the_program_and_its_group_are_killed() -> None:
    with subprocess.Popen(command(FAMILY), start_new_session=True) as process:
        started()
        os.killpg(process.pid, signal.SIGKILL)
    until(lambda: not running())


@pytest.mark.slow
def test_all_processes_exit_when_the_lock_is_not_renewed() -> None:
    """The script stops the program, which is as if the island could not be reached."""
    script = "sleep 300 & echo $! >> pids; kill -STOP $(ps -o ppid= -p $PPID); wait"
    with subprocess.Popen(command(script, 2.0), stderr=subprocess.PIPE, text=True) as process:
        until(lambda: process.poll() is not None or (pids() and not running()))
        process.send_signal(signal.SIGCONT)
        _, err = process.communicate(timeout=SOON_S)
    assert (process.returncode, "could not be renewed for 1.6 s" in err) == (4, True), err


@pytest.mark.slow
@pytest.mark.parametrize("linux", [True, False])
def test_a_command_reads_the_terminal_and_exits_on_ctrl_c(linux: bool) -> None:
    keyboard, terminal = pty.openpty()
    # Other systems may miss a child that has just left the session when Ctrl-C ends its parent.
    family = FAMILY if linux else FAMILY.replace("os.setsid(); ", "")
    arguments = command(f"read line < /dev/tty; echo $line > typed; {family}")
    hidden = f"import paxos_ray.system; paxos_ray.system.LINUX = {linux}; "
    arguments[2] = "import os; os.login_tty(0)" + LOCK_PROGRAM.replace(
        "main([", f"lock._SUPERVISOR = {hidden!r} + lock._SUPERVISOR; main(["
    )
    with subprocess.Popen(arguments, stdin=terminal) as process:
        os.write(keyboard, b"hello\n")
        started()
        os.write(keyboard, b"\x03")
    os.close(keyboard)
    os.close(terminal)
    assert (process.returncode, Path("typed").read_text(), running()) == (130, "hello\n", [])
