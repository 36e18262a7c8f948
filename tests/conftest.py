"""Settings and fixtures for all tests.

Plain `pytest` runs the quick suite (`support/quick_suite.py`) in several processes. Tests in the
same process share a Ray instance, because it takes seconds to start.
"""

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

from paxos_ray.machines.user_code import user_modules
from tests.support import gate_parts, quick_suite
from tests.support.bytecode import compile_share
from tests.support.early_failures import EarlyFailures
from tests.support.installed import SITE, Installed
from tests.support.lean_ray import lean_ray
from tests.support.logged_errors import STARTUP, ErrorLog, describe
from tests.support.soon import SOON_S

ROOT = Path(__file__).resolve().parents[1]

QUICK = "not slow"
"""The default value of `-m`, set in pyproject.toml."""

MAX_PROCESSES = 8
"""Each process starts its own Ray instance, which needs about a gigabyte of memory."""

START_ORDER = {"cluster": 0, "released": 1, "island": 1, "tests": 2}
"""The directories with the longest tests start first so that all processes finish together."""

RAY_FIXTURES = {"cluster", "lasting"}

ERROR_LOG = pytest.StashKey[ErrorLog]()

# Pytest explains failed assertions only in test files, and in the support modules named here.
pytest.register_assert_rewrite(
    "tests.citizen.object_process.pairs",
    "tests.citizen.only_voter",
    "tests.cluster.commands",
    "tests.core.busy_island",
    "tests.core.guide_island",
    "tests.durable.checking.programs",
    "tests.durable.snapshots",
    "tests.gateway.own_island",
    "tests.handles.scripted_island",
    "tests.http.answers",
    "tests.island.load",
    "tests.island.majority_loss",
    "tests.kubernetes.cluster",
    "tests.kubernetes.control_plane",
    "tests.machines.actors.methods.played",
    "tests.machines.classes.upgrades",
    "tests.machines.shop",
    "tests.modes.events",
    "tests.modes.faults",
    "tests.modes.uses",
    "tests.released.evaluation",
    "tests.storage.archives",
    "tests.support.spans",
    "tests.virtual.faults",
    "tests.virtual.island",
)

# Programs that the tests start buffer their output, as they do for users.
os.environ.pop("PYTHONUNBUFFERED", None)

# Many container images disable bytecode files. The tests start hundreds of processes, and each
# would recompile the package.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# At Python's default threshold of 700, garbage collection takes 5% of the test time.
gc.set_threshold(10_000)

# Hosts log failed runs from a thread, so records could reach `caplog` at any time, even during the
# next test. The tests for this logger turn it back on.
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
    # Skip `explain`: it traces every line, and a scenario is more informative.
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
        "--jitter", type=int, metavar="SEED", help="pause event loops and threads at random"
    )
    parser.addoption(
        "--embedded", action="store_true", help="replace test islands by embedded islands"
    )
    parser.addoption(
        "--part", choices=list(gate_parts.PARTS), help="run only this part of the gate's tests"
    )


def names_files(config: pytest.Config) -> bool:
    """Return whether the command line names only test files or individual tests."""
    return all(argument.partition("::")[0].endswith(".py") for argument in config.args)


def runs_whole_suite(config: pytest.Config) -> bool:
    """Return whether the command line selects no particular files or directories."""
    return all(Path(argument).resolve() in (ROOT, ROOT / "tests") for argument in config.args)


def is_left_out(config: pytest.Config, file: Path) -> bool:
    """Return whether this is a quick-suite run that does not need to import the test file."""
    is_quick = config.option.markexpr == QUICK and runs_whole_suite(config)
    return is_quick and not quick_suite.is_listed(file)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if collection_path.match("test_*.py") and is_left_out(config, collection_path):
        return True
    return None  # defer to pytest's own rules


def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """Use one more process than there are cores, because tests often wait.

    Tests named on the command line run in pytest's own process.
    """
    if names_files(config):
        return 0
    cores = os.process_cpu_count()
    return min((cores or 1) + 1, MAX_PROCESSES)


def pytest_configure(config: pytest.Config) -> None:
    """Include slow tests for files named on the command line, and make Ctrl-C work."""
    config.pluginmanager.import_plugin("tests.support.crash_stacks")
    # Remove the variable, because some tests run pytest and expect it to fail.
    if failures_file := os.environ.pop("PAXOS_RAY_TEST_FAILURES", None):
        config.pluginmanager.register(EarlyFailures(failures_file))
    if config.getoption("embedded"):
        config.pluginmanager.import_plugin("tests.support.embedded")
    if config.getoption("jitter") is not None:
        config.pluginmanager.import_plugin("tests.support.jitter_plugin")
    if config.getoption("part"):
        config.pluginmanager.register(gate_parts)
    if names_files(config) and config.option.markexpr == QUICK:
        if not any(QUICK in str(argument) for argument in config.invocation_params.args):
            config.option.markexpr = ""
    # A shell starts background jobs with SIGINT ignored, and all processes that the tests start
    # would inherit that.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    # `nohup` does the same with SIGHUP. A handler keeps this process alive, and is not inherited.
    if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
        signal.signal(signal.SIGHUP, lambda *_: None)


def pytest_sessionstart(session: pytest.Session) -> None:
    """Collect errors from this process and every process it starts."""
    errors = session.config.stash[ERROR_LOG] = ErrorLog()
    session.config.add_cleanup(errors.close)
    sys.path.append(str(STARTUP))
    import_module("error_reporter").path = errors.path


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Iterator[None]:
    """Fail a test if any process logged an undeclared error while it ran."""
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
    """Exempt the collected modules and tests from garbage collection.

    They stay in use, and every full garbage collection would scan them again.
    """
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
    """Add automatic marks, order the tests and group them by process.

    Tests in the same file stay together, as do all tests that need network namespaces. The quick
    suite starts Ray in only one process, because few of its tests need it.
    """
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


@pytest.hookimpl(wrapper=True, tryfirst=True)  # wraps the terminal summary
def pytest_sessionfinish(session: pytest.Session) -> Iterator[None]:
    """Print a final line that explains how to run the excluded tests."""
    yield
    config = session.config
    terminal = config.pluginmanager.get_plugin("terminalreporter")
    if terminal is not None and config.option.markexpr == QUICK:
        terminal.write_line("The slow tests were left out. Run them with: pytest -m slow")


def pytest_unconfigure() -> None:
    """Scan all objects for garbage once. Otherwise, pytest does so five times before exiting."""
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True)
def no_ray_by_accident() -> Iterator[None]:
    """Fail a test in which a Ray function would implicitly start a cluster.

    That cluster would persist for all later tests in the process, and commands in other processes
    would find it.
    """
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
    """Start Ray on this machine, connect this process to it and yield its address."""
    with lean_ray() as address:
        yield address


@pytest.fixture
def name(cluster: str) -> Iterator[str]:
    """A name for an island. Any islands with this prefix are shut down after the test."""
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
    """Extend the sender's lookup timeout, for tests that expect a rejected message or start.

    Otherwise, if the machine stalls while a sender looks up the recipient's methods, the sender
    skips that check.
    """
    monkeypatch.setattr("paxos_ray.handles.sending.READ_TIMEOUT_S", SOON_S)


@pytest.fixture
def patient_events(monkeypatch: pytest.MonkeyPatch) -> None:
    """Extend the event timeout, for tests that expect a backup, restart or recovery event.

    Otherwise, if the machine stalls, these operations continue without the event.
    """
    monkeypatch.setattr("paxos_ray.island.events.TIMEOUT_S", SOON_S)


@pytest.fixture
def diverted_notices(monkeypatch: pytest.MonkeyPatch) -> None:
    """Send Ray's notices to stderr in the drivers that the test starts, to compare their stdout.

    A Ray thread prints notices, such as a worker's death, even with `log_to_driver=False`. One can
    span several lines and begin in the middle of a driver's line, so they cannot be filtered out.
    """
    monkeypatch.setenv("PAXOS_RAY_TEST_DIVERT_NOTICES", "1")


@pytest.fixture(autouse=True, scope="session")
def held_process_changes() -> None:
    """Keep the package's process-wide changes in place for the whole test session.

    Some tests replay runs or import versions without an island. A step from an earlier test that
    finishes late must not undo the changes they rely on.
    """
    from paxos_ray.system.process_changes import Hold

    Hold()
