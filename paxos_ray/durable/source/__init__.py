"""Deploys the files of an application, and imports them in hosts."""

from collections.abc import Callable

before_import: list[Callable[[], None]] = []
"""The functions that prepare a process for each version that it has unpacked."""
