"""The `system` modules on Linux and with Linux hidden, and that no others depend on Linux."""

import fcntl
import os
import pickle
import re
import resource
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from paxos_ray import system
from paxos_ray.storage.disk_space import filesystem_of
from paxos_ray.storage.file import CitizenFile, FileOwner
from paxos_ray.system import files as system_files
from paxos_ray.system import resources as system_resources
from tests.support.soon import until
from tests.support.without_linux import hide_linux

PACKAGE = Path(__file__).parents[2] / "paxos_ray"

NOT_PORTABLE = re.compile(
    r"""["'](/proc|/sys/|/dev/shm|\\0\w)|\bimport (ctypes|resource)\b|\bselect\.(select|epoll)\b"""
    r"|\bos\.(memfd|pidfd|sched_[gs]et|eventfd|f(data)?sync|closerange|pipe2|posix_f|O_TMPFILE)"
    r"|\bsocket\.(MSG_CMSG_CLOEXEC|TCP_KEEP|TCP_USER|SO_PEERCRED)|\bsys\.platform\b"
)
READS_METADATA = re.compile(r"importlib\.metadata|importlib import .*metadata")


@pytest.fixture
def hidden(monkeypatch: pytest.MonkeyPatch) -> None:
    hide_linux(system, monkeypatch.setattr, monkeypatch.delattr)


@pytest.fixture(params=["linux", "hidden"])
def either(request: pytest.FixtureRequest) -> None:
    if request.param == "hidden":
        request.getfixturevalue("hidden")


@pytest.fixture
def child() -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(["cat", "-"], stdin=subprocess.PIPE, env={"COLOR": "red"}) as process:
        until(lambda: system.command_line(process.pid))
        yield process
        process.kill()


def test_only_the_metadata_of_applications_is_read() -> None:
    """Ray's `py_modules` ships this package without its own."""
    found = {path for path in PACKAGE.rglob("*.py") if READS_METADATA.search(path.read_text())}
    assert found and all(path.is_relative_to(PACKAGE / "durable/source") for path in found), found


def test_no_other_module_depends_on_linux() -> None:
    found = {
        str(path.relative_to(PACKAGE)): match[0]
        for path in PACKAGE.rglob("*.py")
        if (match := NOT_PORTABLE.search(path.read_text()))
    }
    assert found.keys() == {"system/__init__.py", "system/files.py", "system/resources.py"}, found


@pytest.mark.parametrize(
    "statement",
    [
        "from paxos_ray import launch",
        "import paxos_ray.testing",
        "from paxos_ray.cli import main; main()",
    ],
)
def test_windows_gets_one_clear_error(statement: str) -> None:
    code = f"import sys, paxos_ray.cli; sys.platform = 'win32'; {statement}"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True)
    assert done.returncode == 1
    assert done.stderr.endswith("does not run on Windows: use WSL 2 or a Linux container\n")


@pytest.mark.usefixtures("either")
def test_an_anonymous_file_has_no_name_and_is_not_inherited() -> None:
    with open(system.anonymous_file(), "w+b", buffering=0) as file:
        file.write(b"content")
        assert os.pread(file.fileno(), 10, 0) == b"content"
        assert os.fstat(file.fileno()).st_nlink == 0
        assert not os.get_inheritable(file.fileno())


def test_an_anonymous_file_needs_no_disk_on_linux(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "memfd_create", raising=False)
    monkeypatch.setattr("tempfile.tempdir", "/there/is/no/such/directory")
    os.close(system.anonymous_file())


@pytest.mark.usefixtures("either")
def test_only_numbers_up_to_the_last_open_file_are_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    closed: set[int] = set()
    monkeypatch.setattr(os, "closerange", lambda first, end: closed.update(range(first, end)))
    with open(os.devnull) as kept, open(os.devnull) as other:
        last = max(map(int, os.listdir("/dev/fd")))
        system_files.close_other_files(kept.fileno())
        assert other.fileno() in closed
        assert closed == set(range(3, last + 1)) - {kept.fileno()}


@pytest.mark.parametrize(
    ("soft", "hard", "allowed", "expected"),
    [
        (1_024, 524_288, 524_288, [65_536]),
        (1_024, 4_096, 4_096, [4_096]),
        (256, resource.RLIM_INFINITY, 10_240, [10_240]),  # macOS
        (1 << 20, 1 << 20, 1 << 20, []),
    ],
)
def test_the_limit_on_open_files_is_raised_and_never_lowered(
    soft: int, hard: int, allowed: int, expected: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    granted: list[int] = []

    def set_limit(_: int, limits: tuple[int, int]) -> None:
        if limits[0] > allowed or limits[1] != hard:
            raise ValueError("not allowed")
        granted.append(limits[0])

    monkeypatch.setattr(resource, "getrlimit", lambda _: (soft, hard))
    monkeypatch.setattr(resource, "setrlimit", set_limit)
    system_files.raise_file_limit()
    assert granted == expected


@pytest.mark.parametrize("supported", [True, False])
def test_the_cache_of_the_drive_is_flushed_where_that_takes_a_call_of_its_own(
    supported: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls: list[object] = []

    def control(_: int, command: int) -> None:
        calls.append(command)
        if not supported:
            raise OSError("not supported")

    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", control)
    monkeypatch.setattr(os, "fsync", lambda _: calls.append("fsync"))
    system_files.sync_to_disk(tmp_path)
    assert calls == ([51] if supported else [51, "fsync"])


def test_sqlite_flushes_the_cache_of_the_drive(tmp_path: Path) -> None:
    file = CitizenFile(tmp_path / "a.citizen", FileOwner("a", "id", "cookie", "shop", b"", b""))
    assert file._db.execute("PRAGMA fullfsync").fetchone() == (1,)
    file.close()


def test_mount_lists_the_same_filesystem_as_proc(
    tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    kind, _ = filesystem_of(tmp_path)
    request.getfixturevalue("hidden")
    assert filesystem_of(tmp_path)[0] == kind != ""


@pytest.mark.usefixtures("hidden")
def test_mounts_in_the_format_of_macos(monkeypatch: pytest.MonkeyPatch) -> None:
    printed = (
        "/dev/disk3s1s1 on / (apfs, sealed, local, read-only, journaled)\n"
        "map auto_home on /System/Volumes/Data/home (autofs, automounted, nobrowse)\n"
        "//me@server/share on /Volumes/Files (old) (smbfs, nodev, nosuid, mounted by me)\n"
    )
    monkeypatch.setattr(system, "command_output", lambda *_: printed)
    assert filesystem_of("/Users/me") == ("apfs", "/dev/disk3s1s1")
    assert filesystem_of("/Volumes/Files (old)/a") == ("smbfs", "//me@server/share")


@pytest.mark.usefixtures("hidden")
def test_what_only_linux_can_do_is_left_out() -> None:
    system.adopt_orphans()
    system_resources.use_huge_pages()
    with socket.socket() as connection:
        system_files.keep_alive(connection)
        assert connection.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
    assert system_resources.usable_cores() == os.cpu_count()


def test_large_buffers_are_reused_without_page_faults() -> None:
    program = """
import resource
from paxos_ray.system.resources import reuse_large_buffers

reuse_large_buffers()
for _ in range(5):
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    [b"x" * 1_000_000 for _ in range(8)]
print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)
"""
    assert int(subprocess.check_output([sys.executable, "-c", program], timeout=60)) < 100


@pytest.mark.usefixtures("either")
def test_a_process_is_known_until_it_exits(child: subprocess.Popen[bytes]) -> None:
    pid = child.pid
    identity = system.process_identity(pid)
    assert identity == system.process_identity(pid) != [pid]
    assert system.command_line(pid) == system.command_lines()[pid] == "cat -"
    assert system.processes()[pid] == (os.getpid(), os.getpgid(0), os.getsid(0))
    assert (system.variable_of(pid, "COLOR"), system.variable_of(pid, "COL")) == ("red", "")
    child.kill()
    for options in (os.WEXITED | os.WNOWAIT, os.WEXITED):  # as a zombie, and after that
        os.waitid(os.P_PID, pid, options)
        assert system.process_identity(pid) == [pid]
        assert system.command_line(pid) == ""
        assert pid not in system.processes()


def test_other_releases_find_the_task_that_checks_a_singleton() -> None:
    pickled = pickle.dumps(system.process_identity, 0)
    assert pickled.startswith(b"cpaxos_ray.system\nprocess_identity\n")


@pytest.mark.usefixtures("hidden")
def test_a_process_does_not_count_as_exited_if_ps_fails() -> None:
    with pytest.raises(OSError, match="ps failed"):
        system.process_identity(-5)


def test_free_memory_is_the_least_of_machine_and_container(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(system, "PROC", tmp_path)
    monkeypatch.setattr(system, "CGROUPS", tmp_path)
    assert system_resources.free_memory_bytes() is system_resources.resident_bytes() is None
    (tmp_path / "meminfo").write_text("MemTotal:  100 kB\nMemAvailable:  15 kB\n")
    (tmp_path / "memory.current").write_text("900\n")
    (tmp_path / "memory.stat").write_text("anon 600\ninactive_file 200\nactive_file 100\n")
    for limit, free in (("max", 10_240), ("1000", 350), ("100000", 10_240)):
        (tmp_path / "memory.max").write_text(f"{limit}\n")
        assert system_resources.free_memory_bytes() == free


MARKED = """
import subprocess, sys
from paxos_ray import system
from tests.support.without_linux import hide_linux
if sys.argv[2] == "False":
    hide_linux(system)
system.mark_descendants(int(sys.argv[1]))
print(subprocess.Popen(["sleep", "60"], start_new_session=True, stdout=subprocess.DEVNULL).pid)
"""


@pytest.mark.usefixtures("either")
def test_only_the_orphans_with_a_mark_are_killed() -> None:
    mark = (1 << 50) + 2 * os.getpid()
    first, second = (
        int(subprocess.check_output([sys.executable, "-c", MARKED, str(each), str(system.LINUX)]))
        for each in (mark, mark + 1)
    )
    system.kill_marked(range(mark, mark + 1))
    assert {first, second} & system.processes().keys() == {second}
    system.kill_marked(range(mark, mark + 2))
    assert second not in system.processes()
