"""Marks tests that fail on early releases of Python 3.11, such as Debian 12's."""

from enum import Enum

import pytest

needs_enums_by_value = pytest.mark.xfail(
    Enum("Probe", "A").A.__reduce_ex__(4)[0] is getattr,
    reason="this Python pickles members of enums by name, which changes digests and upgrades",
    strict=False,
)
