"""The plugin behind `--jitter SEED`, which adds random pauses to every process of the tests.

`startup/jitter.py` makes the pauses. Other processes import it on startup, as they do the error
reporter. Each test has its own sequence of pauses, so it gets the same one when it runs alone.
"""

import os
from importlib import import_module

import pytest

VARIABLE = "PAXOS_RAY_TEST_JITTER"


def pytest_report_header(config: pytest.Config) -> str:
    return f"random pauses: --jitter {config.getoption('jitter')}"


@pytest.hookimpl(tryfirst=True)  # before the fixtures, which start threads and processes
def pytest_runtest_setup(item: pytest.Item) -> None:
    # The node ID would not do, because xdist appends the test's group to it.
    seed = f"{item.config.getoption('jitter')} {item.path.name} {item.name}"
    os.environ[VARIABLE] = seed[:200]  # some parameters are too long for a variable
    import_module("jitter").restart(os.environ[VARIABLE])
