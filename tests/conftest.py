"""Settings and fixtures for all tests. They share one Ray, since it takes seconds to start."""

from __future__ import annotations

import os
import signal
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, Phase, settings

from paxos_ray.machines.pickling import user_modules
from tests.support.installed import SITE, Installed
from tests.support.lean_ray import lean_ray

ROOT = Path(__file__).resolve().parents[1]

LONG = {"cluster": 0, "released": 1, "island": 1, "tests": 2}
TOGETHER = {"cluster"}

# Programs that the tests start buffer their output, as they do for users.
os.environ.pop("PYTHONUNBUFFERED", None)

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


def pytest_configure() -> None:
    """Let tests be interrupted by Ctrl-C. A shell starts background jobs with SIGINT ignored, and
    all processes that the tests start would inherit that."""
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Start slow tests first, and group tests for parallel runs (`pytest -n 2 --dist loadgroup`).

    The tests of one file stay together, and so do all tests that need network namespaces."""
    for item in items:
        folder = item.path.parent
        together = folder if folder.name in TOGETHER else item.path
        item.add_marker(pytest.mark.xdist_group(str(together.relative_to(ROOT))))
    items.sort(key=lambda item: LONG.get(item.path.parent.name, len(LONG)))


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
