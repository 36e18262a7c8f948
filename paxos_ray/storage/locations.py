"""Files at a path, or at a URL that fsspec knows, such as `s3://bucket/file`. A file is written
under a temporary name first, so it appears atomically."""

from __future__ import annotations

import contextlib
import errno
import glob
import os
import stat
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import quote

from paxos_ray.storage.paths import check_lasting, is_url
from paxos_ray.storage.paths import url_of as url_of
from paxos_ray.system import sync_to_disk
from paxos_ray.wire.errors import StorageError
from paxos_ray.wire.urls import redact_url

SUFFIX = ".backup"
"""The suffix of the names that `new_backup_url` generates."""

_VALUES = ".values"  # the folder with a backup's large values has its name, and this ending

_DISK_ERRORS = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO, errno.EROFS)

_TEMPORARY_COPY_FAILED = "this temporary copy cannot be written (TMPDIR chooses its directory)"

_OBJECT_STORES = {
    *("s3", "s3a", "gs", "gcs", "abfs", "abfss", "az", "oci", "ocilake", "oss", "r2", "memory"),
}
"""The protocols of object stores, as fsspec names them."""

_READ_BATCH = 32  # files that are read from a server at a time


def source_of(place: object) -> str:
    """The URL or the absolute path of the backup or archive that a user wants to read. A link to a
    backup is followed, because the large values are beside the file itself.

    Raises `InvalidArgument`; `StorageError` if it is neither a regular file nor a folder."""
    url = url_of(place).rstrip("/") or "/"
    if is_url(url) or os.path.isdir(url):
        return url
    _check_regular(url)
    target = _resolve_link(url)
    # Tools such as git-annex replace each file by a link, and leave the folders where they are.
    beside_link = os.path.isdir(url + _VALUES) and not os.path.isdir(target + _VALUES)
    return url if beside_link else target


def new_backup_url(url: str, island: str) -> str:
    """The URL for a new backup. If `url` is a folder, it is a file in it, named by the island and
    the time. A link is followed.

    Raises `InvalidArgument` if the file would be in a temporary directory of Ray; `StorageError` if
    the path exists and is not a regular file."""
    check_lasting(url, "the backup")
    if url.endswith("/") or (not is_url(url) and os.path.isdir(url)):
        time = datetime.now(UTC).strftime("%Y%m%dT%H%M%SZ")
        return f"{url.rstrip('/')}/{quote(island, safe=' ')}-{time}{SUFFIX}"
    if is_url(url):
        return url
    _check_regular(url)
    return _resolve_link(url)


def _resolve_link(path: str) -> str:
    return os.path.realpath(path) if os.path.islink(path) else path


def _check_regular(path: str) -> None:
    """Raise `StorageError` if this path exists and is not a regular file. Reading a pipe
    would block, and a new file must not replace a device."""
    with _as_storage_error(path), contextlib.suppress(FileNotFoundError, NotADirectoryError):
        if not stat.S_ISREG(os.stat(path).st_mode):
            raise StorageError(path, "it is not a regular file")


def make_directory(path: Path, sync: bool = True) -> None:
    """Create this directory and its parents, unless they exist. With `sync`, each new one is synced
    in its parent, so that it survives a power failure. Raises `OSError`."""
    if path.is_dir():
        return
    missing = [path, *(parent for parent in path.parents if not parent.exists())]
    for directory in reversed(missing):
        directory.mkdir(exist_ok=True)
        if sync:
            sync_to_disk(directory.parent)


@contextmanager
def writing(url: str, final_url: Callable[[], str] | None = None) -> Iterator[Path]:
    """The path of a temporary file to write. If there is no error, it becomes the file at `url`,
    and replaces an earlier one. `final_url` may then give it another name in the same folder.
    Raises `StorageError`."""
    if "://" in url:
        with _temporary_copy() as path:
            with _disk_errors(path, _TEMPORARY_COPY_FAILED):
                yield path
            with _as_storage_error(url):
                filesystem, remote_path = _remote(url if final_url is None else final_url())
                filesystem.put_file(str(path), remote_path)
        return
    path = Path(url)
    draft = path.with_name(f".{path.name}.{os.getpid()}")
    with _as_storage_error(url):
        make_directory(path.parent)
        os.close(os.open(draft, os.O_CREAT | os.O_WRONLY, 0o600))
    try:
        with _disk_errors(url, "the file cannot be written"):
            yield draft
        with _as_storage_error(url):
            sync_to_disk(draft)
            draft.replace(path if final_url is None else final_url())
            sync_to_disk(path.parent)
    finally:
        draft.unlink(missing_ok=True)


@contextmanager
def reading(url: str) -> Iterator[Path]:
    """The path of the file at `url`, or of a temporary copy of it. Raises `StorageError`."""
    if "://" not in url:
        _check_regular(url)
        yield Path(url)
        return
    with _temporary_copy() as path:
        with _as_storage_error(url), _disk_errors(path, _TEMPORARY_COPY_FAILED):
            filesystem, remote_path = _remote(url)
            filesystem.get_file(remote_path, str(path))
        yield path


@contextmanager
def _temporary_copy() -> Iterator[Path]:
    """A path for the local copy of a file on a server. Raises `StorageError`."""
    with _as_storage_error("the temporary directory (TMPDIR)"):
        directory = TemporaryDirectory(prefix="paxos-ray-")
    with directory as folder:
        yield Path(folder, "backup")


@contextmanager
def _disk_errors(place: str | Path, problem: str) -> Iterator[None]:
    """Turns a full or failing disk into a `StorageError` that names the place. Other errors pass:
    they may come from the source of the content."""
    try:
        yield
    except OSError as error:
        if error.errno not in _DISK_ERRORS:
            raise
        failure = StorageError(place, f"{problem}: {error.strerror}")
        failure.errno = error.errno
        raise failure from None  # the error of a download may quote credentials


# -- folders with many files -----------------------------------------------------------------


def names_in(url: str) -> list[str]:
    """The names of the files and folders in the folder `url`, sorted; none if there is no such
    folder. Raises `StorageError`."""
    with _as_storage_error(url):
        if "://" not in url:
            names = os.listdir(url) if os.path.isdir(url) else []
            return sorted(name for name in names if not name.startswith("."))
        filesystem, remote_path = _remote(url)
        filesystem.invalidate_cache()  # others write there, too
        try:
            paths = filesystem.ls(remote_path, detail=False)
        except FileNotFoundError:
            return []
        folder_path = remote_path.rstrip("/")
        paths = [str(path).rstrip("/") for path in paths]
        return sorted({path.rsplit("/", 1)[-1] for path in paths if path != folder_path})


def write_bytes(url: str, content: bytes) -> None:
    """Write or replace a file atomically. Raises `StorageError`."""
    if "://" not in url:
        with writing(url) as path:
            path.write_bytes(content)
        return
    with _as_storage_error(url):
        filesystem, remote_path = _remote(url)
        filesystem.pipe_file(remote_path, content)


def read_bytes(urls: Sequence[str]) -> Iterator[bytes]:
    """The contents of these files, in order. Several at a time are read from a server. Raises
    `StorageError`."""
    for begin in range(0, len(urls), _READ_BATCH):
        batch = urls[begin : begin + _READ_BATCH]
        if "://" not in batch[0]:
            for url in batch:
                _check_regular(url)
                with _as_storage_error(url):
                    content = Path(url).read_bytes()
                yield content
            continue
        with _as_storage_error(batch[0]):
            filesystem, _ = _remote(batch[0])
            paths = [_remote(url)[1] for url in batch]
            by_path = filesystem.cat(paths)
            contents = [by_path[path] for path in paths]
        yield from contents


def delete(urls: Sequence[str]) -> None:
    """Delete these files, in any order, and their folders if they are empty then. Missing files are
    ignored. Raises `StorageError`."""
    for url in urls[:1] if _deleted_together(urls[1:]) else urls:
        with _as_storage_error(url), contextlib.suppress(FileNotFoundError):
            if "://" in url:
                filesystem, remote_path = _remote(url)
                filesystem.rm_file(remote_path)
            else:
                os.unlink(url)
    for folder in {os.path.dirname(url) for url in urls if "://" not in url}:
        with contextlib.suppress(OSError):
            os.rmdir(folder)


def _deleted_together(urls: Sequence[str]) -> bool:
    """Try to delete these files of a server with few requests. Returns whether the server has
    accepted them. S3 does so even if deleting is forbidden, so `delete` sends one request
    separately."""
    if len(urls) > 1 and "://" in urls[0]:
        with contextlib.suppress(Exception):  # not every server can, or a file is gone already
            paths = [_remote(url)[1] for url in urls]
            if not any(map(glob.has_magic, paths)):  # `rm` expands patterns
                _remote(urls[0])[0].rm(paths)
                return True
    return False


def delete_drafts(folder: str, before: datetime) -> None:
    """Delete the drafts that killed processes have left in this folder, if they are older than
    `before`. A server has no drafts."""
    if "://" not in folder and os.path.isdir(folder):
        for path in Path(folder).glob(".*"):
            with contextlib.suppress(OSError):
                if path.stat().st_mtime < before.timestamp():
                    path.unlink()


def check_atomic_writes(url: str) -> None:
    """Raise `StorageError` unless files at this URL appear atomically. In object stores and at
    paths they do; other servers may show half a file."""
    if "://" not in url:
        return
    with _as_storage_error(url):
        filesystem, _ = _remote(url)
    protocols = (
        {filesystem.protocol} if isinstance(filesystem.protocol, str) else set(filesystem.protocol)
    )
    if not protocols & _OBJECT_STORES:
        raise StorageError(url, "an archive must be in an object store, such as S3, or at a path")


def _remote(url: str) -> tuple[Any, str]:
    """The filesystem that has this URL, and the path in it."""
    try:
        from fsspec.core import url_to_fs
    except ImportError:
        raise StorageError(
            url, "a URL needs the package fsspec: pip install 'fsspec>=2023.1'"
        ) from None
    filesystem, path = url_to_fs(url)
    return filesystem, str(path)


@contextmanager
def _as_storage_error(url: str) -> Iterator[None]:
    """Turns errors of the filesystem into `StorageError`."""
    try:
        yield
    except StorageError:
        raise
    except Exception as error:  # noqa: BLE001 - each filesystem has its own errors
        reason = error.strerror if isinstance(error, OSError) else None
        if isinstance(error, FileExistsError):
            reason = f"{error.filename} is not a directory"
        reason = reason or str(error).partition("\n")[0] or type(error).__name__
        cause = error if redact_url(url) == url else None  # it may quote the credentials
        raise StorageError(url, f"the file cannot be used: {reason}") from cause
