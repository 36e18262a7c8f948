"""Settings and fixtures for all tests.

Plain `pytest` runs the quick suite (`support/quick_suite.py`) in several processes. The tests of
one process share one Ray, since it takes seconds to start."""

from __future__ import annotations

import gc
import logging
import os
import random
import signal
import sys
import traceback
import uuid
from collections.abc import Generator, Iterator
from importlib import import_module
from pathlib import Path

import pytest
import ray
from hypothesis import HealthCheck, Phase, settings
from ray._private import auto_init_hook

from paxos_ray.machines.pickling import user_modules
from tests.support import gate_parts, quick_suite
from tests.support.bytecode import compile_share
from tests.support.installed import SITE, Installed
from tests.support.lean_ray import lean_ray
from tests.support.logged_errors import STARTUP, ErrorLog, describe
from tests.support.soon import SOON_S

ROOT = Path(__file__).resolve().parents[1]

QUICK = "not slow"
"""The default of `-m`, which pyproject.toml sets."""

MAX_PROCESSES = 8
"""Each process starts a Ray of its own, which needs about a gigabyte."""

START_ORDER = {"cluster": 0, "released": 1, "island": 1, "tests": 2}
"""The folders with the longest tests. They start first, so that all processes end together."""

RAY_FIXTURES = {"cluster", "lasting"}

ERROR_LOG = pytest.StashKey[ErrorLog]()

# Pytest explains failed assertions only in test files, and in the support modules named here.
pytest.register_assert_rewrite(
    "tests.citizen.object_process.pairs",
    "tests.citizen.only_voter",
    "tests.cluster.commands",
    "tests.core.busy_island",
    "tests.durable.checking.programs",
    "tests.durable.snapshots",
    "tests.handles.scripted_island",
    "tests.http.answers",
    "tests.island.load",
    "tests.island.majority_loss",
    "tests.machines.actors.methods.played",
    "tests.machines.classes.upgrades",
    "tests.machines.shop",
    "tests.released.evaluation",
    "tests.storage.archives",
    "tests.support.spans",
)

# Programs that the tests start buffer their output, as they do for users.
os.environ.pop("PYTHONUNBUFFERED", None)

# Many images for containers forbid bytecode files. The tests start hundreds of processes, and each
# would compile the package again.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# At Python's default of 700, the garbage collector takes a twentieth of the tests' time.
gc.set_threshold(10_000)

# Hosts log failed runs in a thread, so the records would reach `caplog` at any moment, even that of
# the next test. The tests of that log turn it on.
logging.getLogger("paxos_ray.failures").setLevel(logging.CRITICAL)

# No deadlines: the machine may be busy.
settings.register_profile("unhurried", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("unhurried")
# `pytest --hypothesis-profile=deep` tries many more examples, and different ones each time.
settings.register_profile(
    "deep",
    max_examples=20_000,
    stateful_step_count=80,
    deadline=None,
    suppress_health_check=list(HealthCheck),
    # Without `explain`: it traces every line, and a scenario explains more.
    phases=[phase for phase in Phase if phase is not Phase.explain],
)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--rewrite", action="store_true", help="renew the outcomes in tests/scenarios/*.txt"
    )
    parser.addoption(
        "--shuffle", type=int, metavar="SEED", help="run the test files in a random order"
    )
    parser.addoption(
        "--embedded", action="store_true", help="replace test islands by embedded islands"
    )
    parser.addoption(
        "--part", choices=list(gate_parts.PARTS), help="run only this part of the gate's tests"
    )


def names_files(config: pytest.Config) -> bool:
    """Whether the command line names test files or single tests, and no folders."""
    return all(argument.partition("::")[0].endswith(".py") for argument in config.args)


def runs_whole_suite(config: pytest.Config) -> bool:
    """Whether the command line names no particular files or folders."""
    return all(Path(argument).resolve() in (ROOT, ROOT / "tests") for argument in config.args)


def is_left_out(config: pytest.Config, file: Path) -> bool:
    """Whether this is a run of the quick suite, which does not need to import this test file."""
    is_quick = config.option.markexpr == QUICK and runs_whole_suite(config)
    return is_quick and not quick_suite.is_listed(file)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if collection_path.match("test_*.py") and is_left_out(config, collection_path):
        return True
    return None  # pytest's own rules decide


def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """One process more than there are cores, since tests often wait. Tests that the command line
    names run in pytest's own process."""
    if names_files(config):
        return 0
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count()
    return min((cores or 1) + 1, MAX_PROCESSES)


def pytest_configure(config: pytest.Config) -> None:
    """Run the files that the command line names with their slow tests, and let Ctrl-C work."""
    config.pluginmanager.import_plugin("tests.support.crash_stacks")
    if config.getoption("embedded"):
        config.pluginmanager.import_plugin("tests.support.embedded")
    if config.getoption("part"):
        config.pluginmanager.register(gate_parts)
    if names_files(config) and config.option.markexpr == QUICK:
        if not any(QUICK in str(argument) for argument in config.invocation_params.args):
            config.option.markexpr = ""
    # A shell starts background jobs with SIGINT ignored, and all processes that the tests start
    # would inherit that.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_sessionstart(session: pytest.Session) -> None:
    """Collect the errors of this process, and of all that it starts."""
    errors = session.config.stash[ERROR_LOG] = ErrorLog()
    session.config.add_cleanup(errors.close)
    sys.path.append(str(STARTUP))
    import_module("error_reporter").path = errors.path


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Iterator[None]:
    """Fail a test during which a process has logged an error that the test does not declare."""
    declared = [pattern for mark in item.iter_markers("may_log") for pattern in mark.args]
    try:
        yield
    finally:
        errors = item.config.stash[ERROR_LOG].take_unexpected(declared)
    if errors:
        patterns = ", ".join(sorted({f'"{error.pattern}"' for error in errors}))
        pytest.fail(
            f"{describe(errors)}\n\nIf this test, or the one before it, causes them on purpose, "
            f"give it:\n@pytest.mark.may_log({patterns})",
            pytrace=False,
        )


@pytest.hookimpl(wrapper=True)
def pytest_collection(session: pytest.Session) -> Generator[None, object, object]:
    """Keep the garbage collector away from the modules and tests that are collected. They stay in
    use, and each full collection would search them all again."""
    gc.disable()
    try:
        if worker := getattr(session.config, "workerinput", None):
            number = int(worker["workerid"].removeprefix("gw"))
            files = sorted((ROOT / "tests").rglob("test_*.py"))
            needed = [file for file in files if not is_left_out(session.config, file)]
            compile_share(session.config, needed[number :: worker["workercount"]])
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


@pytest.hookimpl(tryfirst=True)  # before `-m` selects tests by their marks
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Add the automatic marks, and choose the order of the tests and which share a process.

    The tests of one file stay together, and so do all tests that need network namespaces. The
    quick tests start Ray in only one process, since few of them need it."""
    if runs_whole_suite(config):
        for item in items:
            if not quick_suite.is_listed(item.path) and not item.get_closest_marker("slow"):
                item.add_marker(pytest.mark.slow)
                item.add_marker(pytest.mark.extended)
    for item in items:
        if RAY_FIXTURES.intersection(getattr(item, "fixturenames", ())):
            item.add_marker(pytest.mark.ray)
    on_one_ray = {
        item.path
        for item in items
        if config.option.markexpr == QUICK
        and item.get_closest_marker("ray")
        and not item.get_closest_marker("slow")
    }
    for item in items:
        path = item.path.parent if item.path.parent.name == "cluster" else item.path
        group = "ray" if item.path in on_one_ray else str(path.relative_to(ROOT))
        item.add_marker(pytest.mark.xdist_group(group))
    if (seed := config.getoption("shuffle")) is None:
        items.sort(key=lambda item: START_ORDER.get(item.path.parent.name, len(START_ORDER)))
    else:
        paths = sorted({item.path for item in items})
        random.Random(seed).shuffle(paths)
        positions = {path: position for position, path in enumerate(paths)}
        items.sort(key=lambda item: positions[item.path])


@pytest.hookimpl(wrapper=True, tryfirst=True)  # around the terminal's summary
def pytest_sessionfinish(session: pytest.Session) -> Iterator[None]:
    """Say in the last line how to run the tests that were left out."""
    yield
    config = session.config
    terminal = config.pluginmanager.get_plugin("terminalreporter")
    if terminal is not None and config.option.markexpr == QUICK:
        terminal.write_line("The slow tests were left out. Run them with: pytest -m slow")


def pytest_unconfigure() -> None:
    """Search all objects for garbage once. Pytest would do so five times before it exits."""
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True)
def no_ray_by_accident() -> Iterator[None]:
    """Fail a test in which one of Ray's functions would start a cluster by itself. That cluster
    would stay for all later tests of the process, and commands in other processes would find it."""
    stacks = []

    def refuse() -> None:
        if not ray.is_initialized():
            stacks.append("".join(traceback.format_stack(limit=8)))
            raise RuntimeError("this test needs the fixture `cluster`")

    usual, auto_init_hook.auto_init_ray = auto_init_hook.auto_init_ray, refuse
    yield
    auto_init_hook.auto_init_ray = usual
    assert not stacks, f"Ray would have been started here:\n{stacks[0]}"


@pytest.fixture(scope="session")
def cluster() -> Iterator[str]:
    """Start Ray on this machine, and connect this process to it. Yields its address."""
    with lean_ray() as address:
        yield address


@pytest.fixture
def name(cluster: str) -> Iterator[str]:
    """A name for an island. If islands are left after the test whose names begin with it, they are
    shut down."""
    from paxos_ray import attach, islands

    chosen = f"island-{uuid.uuid4().hex[:8]}"
    yield chosen
    for left in islands():
        if left.startswith(chosen):
            attach(left).shutdown()


@pytest.fixture
def installed(cluster: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Installed]:
    """A module that the test can install on the cluster."""
    monkeypatch.syspath_prepend(str(SITE))
    user_modules._installed.cache_clear()
    module = Installed()
    yield module
    module.remove()


@pytest.fixture
def patient_senders(monkeypatch: pytest.MonkeyPatch) -> None:
    """For a test that expects a message or a start to be refused. If the machine stalls while a
    sender asks for the recipient's methods, it would otherwise send without that check."""
    monkeypatch.setattr("paxos_ray.handles.recipients.READ_TIMEOUT_S", SOON_S)


@pytest.fixture
def patient_events(monkeypatch: pytest.MonkeyPatch) -> None:
    """For a test that expects the event of a backup, a restart or a recovery. If the machine
    stalls, these operations would otherwise go on without it."""
    monkeypatch.setattr("paxos_ray.island.events.TIMEOUT_S", SOON_S)


@pytest.fixture(autouse=True, scope="session")
def held_process_changes() -> None:
    """Some tests replay runs or import versions without an island. The late end of an earlier
    test's step must not undo what these rely on."""
    from paxos_ray.process_changes import Hold

    Hold()
