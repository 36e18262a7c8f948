"""Credentials in URLs do not appear in errors, warnings, logs or reprs."""

import pickle
import traceback
from collections.abc import Callable
from pathlib import Path

import pytest
from fsspec.implementations.memory import MemoryFileSystem

from paxos_ray import ArchiveStatus, InvalidArgument, StorageError, ValuesMissing, archived
from paxos_ray.island.backups.large_values import stored_values
from paxos_ray.storage.backups.encryption import NO_KEYS
from paxos_ray.storage.locations import check_atomic_writes, write_bytes
from paxos_ray.storage.paths import local_path, url_of
from paxos_ray.wire.large_values import Content
from paxos_ray.wire.settings import Settings
from paxos_ray.wire.urls import redact_text, redact_url

PASSWORD = "hunter2"
URL = f"memory://ann:{PASSWORD}@host/shop"


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("s3://key:secret@bucket/shop", "s3://key:***@bucket/shop"),
        ("s3://key:a/b+c@d?e=f g@bucket/shop", "s3://key:***@bucket/shop"),
        ("sftp://ann@example.org:123@host:22/shop", "sftp://ann@example.org:***@host:22/shop"),
        ("redis://:secret@host:6379", "redis://:***@host:6379"),
        ("s3:/key:secret@bucket", "s3:/key:***@bucket"),
        ("simplecache::ftp://ann:secret@host/a", "simplecache::ftp://ann:***@host/a"),
        ("https://token@host:8443/shop", "https://***@host:8443/shop"),
        ("https://host/shop?sp=r&sig=a%2Fb", "https://host/shop?sp=***&sig=***"),
    ],
)
def test_credentials_are_hidden(url: str, shown: str) -> None:
    assert redact_url(url) == redact_url(shown) == shown


@pytest.mark.parametrize(
    "url",
    [
        "s3://bucket/12:00@home",
        "abfs://container@account.dfs.core.windows.net/shop",
        "https://host:8443/ann@example.org",
        "http://[::1]:80/a@b",
        "ray://host:10001",
        "/data/a:b@c?d=e",
    ],
)
def test_other_urls_and_paths_stay(url: str) -> None:
    assert redact_url(url) == url


def test_a_message_may_quote_a_part_of_the_password() -> None:
    text = "port 'first' is no number; login with sec&ond failed; see https://host/?key=1"
    assert redact_text(text, "ftp://ann:first/sec%26ond@host") == (
        "port '***' is no number; login with *** failed; see https://host/?key=***"
    )


@pytest.mark.parametrize(
    "call",
    [
        lambda: archived(URL),
        lambda: write_bytes(URL, b""),
        lambda: archived(URL.replace("memory", "unknown")),
        lambda: check_atomic_writes(URL.replace("memory", "unknown")),
        lambda: url_of(Path(URL)),
        lambda: url_of(URL.encode()),
        lambda: local_path(URL),
        lambda: local_path(URL.encode()),
        lambda: local_path(URL.replace("memory", "file")),
    ],
)
def test_errors_and_their_causes_have_no_password(
    call: Callable[[], object], monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_: object, path: str, *__: object, **___: object) -> None:
        raise PermissionError(f"no access to {path}")

    monkeypatch.setattr(MemoryFileSystem, "ls", refuse)
    monkeypatch.setattr(MemoryFileSystem, "pipe_file", refuse)
    with pytest.raises((StorageError, InvalidArgument), match=r"ann:\*\*\*@host") as caught:
        call()
    error = caught.value
    assert PASSWORD not in "".join(traceback.format_exception(error)) + repr(error)
    assert PASSWORD.encode() not in pickle.dumps(error)


def test_a_warning_has_no_password() -> None:
    lost = {Content("0" * 40, 1, 1): ["models/a"]}
    with pytest.warns(ValuesMissing, match=r"ann:\*\*\*@host"):
        list(stored_values("shop", f"{URL}/values/", lost, NO_KEYS, accept_loss=True))


def test_a_field_has_the_url_and_the_repr_hides_its_password() -> None:
    status, settings = ArchiveStatus(URL, lag_s=0.5), Settings(archive=URL)
    assert status.url == settings.archive == URL
    assert PASSWORD not in repr(settings)
    assert repr(status) == (
        "ArchiveStatus(url='memory://ann:***@host/shop', position=None, lag_s=0.5, problem=None)"
    )
