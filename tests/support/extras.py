"""Packages that only slow tests need, and that the `test` extra therefore omits."""

import os
from importlib.util import find_spec

import pytest

MUST = "PAXOS_RAY_EXTRAS"
"""If this environment variable is set, tests fail instead of skipping when an extra is missing.

The gate also sets it for the quick tests, so that none of them can start depending on an extra.
"""


def require(*modules: str, extra: str = "dev") -> None:
    """Skip the current test if a module is missing, naming the extra that provides it."""
    __tracebackhide__ = True  # so that the report points at the test
    missing = [module for module in modules if find_spec(module) is None]
    if missing:
        reason = f"needs {', '.join(missing)}: pip install -e '.[{extra}]'"
        if os.environ.get(MUST):
            pytest.fail(reason, pytrace=False)
        pytest.skip(reason)
