"""A bucket at an S3 server, and a clock for the writers of archives."""

from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest

from paxos_ray.storage.archives import writer as archive_writer
from tests.storage.archives import Clock
from tests.support.extras import require
from tests.support.s3 import s3_server


@pytest.fixture
def bucket(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[str]:
    """The URL of an empty bucket at a server on this machine."""
    require("flask_cors", "moto", "s3fs")
    with s3_server(tmp_path) as variables:
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        from s3fs import S3FileSystem

        S3FileSystem.clear_instance_cache()  # they know the server of an earlier test
        S3FileSystem().mkdir("islands")
        yield "s3://islands"


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> type[Clock]:
    monkeypatch.setattr(archive_writer, "datetime", Clock)
    monkeypatch.setattr(Clock, "shift", timedelta())
    return Clock
