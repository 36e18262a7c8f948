"""The packages that only slow tests need, and that the extra `test` therefore lacks."""

from __future__ import annotations

import os
from importlib.util import find_spec

import pytest

MUST = "PAXOS_RAY_EXTRAS"
"""If this environment variable is set, tests fail where they would be skipped for lack of an extra.
The gate also sets it for the quick tests, so none of these can come to depend on one."""


def require(*modules: str, extra: str = "dev") -> None:
    """Skip the current test unless these modules are installed, and say which extra has them."""
    __tracebackhide__ = True  # the report names the test
    missing = [module for module in modules if find_spec(module) is None]
    if missing:
        reason = f"needs {', '.join(missing)}: pip install -e '.[{extra}]'"
        if os.environ.get(MUST):
            pytest.fail(reason, pytrace=False)
        pytest.skip(reason)
