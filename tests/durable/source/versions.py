"""Versions of an application that a test imports without an island."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from unittest import mock

import pytest

from paxos_ray.durable.data.deployment_fields import SourceRecord
from paxos_ray.durable.source import modules
from paxos_ray.durable.source.folders import Folder, unpacked
from paxos_ray.durable.source.modules import MainVersion, PrefixedVersion
from paxos_ray.durable.source.pieces import SourceFiles
from paxos_ray.durable.source.startup.sitecustomize import PackageFinder
from paxos_ray.machines.context import current_context
from paxos_ray.machines.user_code.applications import Application
from paxos_ray.system.process_changes import Hold


def stored(texts: dict[str, str], *shared: str) -> tuple[SourceRecord, Folder]:
    """The record and the folder of these files, whose class is `depot.orders.Order`."""
    files = SourceFiles({name: text.encode() for name, text in texts.items()})
    record = SourceRecord(files.digest, files.packages, "depot.orders", "Order", [], [], [*shared])
    return record, unpacked(files.digest, lambda: files)


def beside(texts: dict[str, str], *shared: str) -> PrefixedVersion:
    """These files as an earlier version."""
    record, folder = stored(texts, *shared)
    return PrefixedVersion.of(record, lambda: folder)


@contextmanager
def running(application: Application) -> Iterator[None]:
    """Be in a step of this version."""
    token = current_context.set(SimpleNamespace(_application=application))
    try:
        yield
    finally:
        current_context.reset(token)


@pytest.fixture
def install(monkeypatch):
    """Makes files the main version, as in a host, until the test ends."""

    def install(texts, *shared):
        version = MainVersion(*stored(texts, *shared))
        version.install()
        # In a host, the finder of earlier versions is added later, and so comes first.
        sys.meta_path.sort(key=lambda finder: not isinstance(finder, modules._BesideFinder))
        return version

    monkeypatch.setattr(sys, "path", sys.path.copy())
    monkeypatch.setattr(Application, "of_process", None)
    monkeypatch.setattr(modules, "Hold", mock.Mock())
    with mock.patch.dict(os.environ), Hold():
        yield install
    sys.meta_path[:] = [each for each in sys.meta_path if not isinstance(each, PackageFinder)]
    for name in [name for name in sys.modules if name.startswith("depot")]:
        del sys.modules[name]
