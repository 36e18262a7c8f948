"""Access files at a path or an fsspec URL, such as `s3://bucket/file`.

A file is first written under a temporary name, so it appears atomically.
"""

import contextlib
import errno
import os
import stat
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING
from urllib.parse import quote

from paxos_ray.storage.paths import check_lasting, is_url
from paxos_ray.storage.paths import url_of as url_of
from paxos_ray.system.files import sync_to_disk
from paxos_ray.wire.errors import PaxosError, StorageError
from paxos_ray.wire.urls import redact_url

if TYPE_CHECKING:
    from paxos_ray.storage.remote.requests import Request


SUFFIX = ".backup"
"""The suffix of the names that `new_backup_url` generates."""

_VALUES = ".values"  # appended to a backup's name to form its large-value directory

_DISK_ERRORS = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO, errno.EROFS)

_TEMPORARY_COPY_FAILED = "this temporary copy cannot be written (TMPDIR chooses its directory)"

_READ_BATCH = 32  # how many files to read from a server at a time

_timeout_s = ContextVar("store_timeout_s", default=120.0)


@contextmanager
def store_timeout(timeout_s: float) -> Iterator[None]:
    """Set how long this thread's URL operations wait for an unresponsive store.

    On timeout, they raise `StorageError` with `errno.ETIMEDOUT`. A slow transfer can take longer.
    """
    token = _timeout_s.set(timeout_s)
    try:
        yield
    finally:
        _timeout_s.reset(token)


def source_of(place: object) -> str:
    """Resolve the URL or absolute path of a backup or archive to read.

    A symlink to a backup is followed, because the large values are next to the real file.

    Raises `InvalidArgument`, or `StorageError` if the path is neither a regular file nor a
    directory.
    """
    url = url_of(place).rstrip("/") or "/"
    if is_url(url) or os.path.isdir(url):
        return url
    _check_regular(url)
    target = _resolve_link(url)
    # Tools such as git-annex replace each file with a symlink but leave directories in place.
    beside_link = os.path.isdir(url + _VALUES) and not os.path.isdir(target + _VALUES)
    return url if beside_link else target


def new_backup_url(url: str, island: str) -> str:
    """Return the URL for a new backup, following symlinks.

    If `url` is a directory, return a file in it that is named after the island and the time.

    Raises:
        InvalidArgument: The file would be in one of Ray's temporary directories.
        StorageError: The path exists and is not a regular file.
    """
    check_lasting(url, "the backup")
    if is_backup_folder(url):
        time = datetime.now(UTC).strftime("%Y%m%dT%H%M%S%fZ")
        return f"{url.rstrip('/')}/{quote(island, safe=' ')}-{time}{SUFFIX}"
    if is_url(url):
        return url
    _check_regular(url)
    return _resolve_link(url)


def is_backup_folder(url: str) -> bool:
    """Return whether a backup to this target is given a generated name."""
    return url.endswith("/") or (not is_url(url) and os.path.isdir(url))


def _resolve_link(path: str) -> str:
    return os.path.realpath(path) if os.path.islink(path) else path


def _check_regular(path: str) -> None:
    """Raise `StorageError` if the path exists and is not a regular file.

    Reading a pipe would block, and a new file must not replace a device.
    """
    with _as_storage_error(path), contextlib.suppress(FileNotFoundError, NotADirectoryError):
        if not stat.S_ISREG(os.stat(path).st_mode):
            raise StorageError(path, "it is not a regular file")


def make_directory(path: Path, sync: bool = True) -> None:
    """Create a directory and its parents if they do not exist.

    With `sync`, fsync each new directory's parent so that the directory survives a power failure.
    Raises `OSError`.
    """
    if path.is_dir():
        return
    missing = [path, *(parent for parent in path.parents if not parent.exists())]
    for directory in reversed(missing):
        directory.mkdir(exist_ok=True)
        if sync:
            sync_to_disk(directory.parent)


@contextmanager
def as_folder_error(directory: Path, action: str = "used") -> Iterator[None]:
    """Convert operating system errors in the block to a `StorageError` about `directory`."""
    try:
        yield
    except PaxosError:
        raise
    except OSError as error:
        raise StorageError(directory, f"it cannot be {action}: {error.strerror or error}") from None


@contextmanager
def writing(url: str, final_url: Callable[[], str] | None = None) -> Iterator[Path]:
    """Yield a temporary path to write, which becomes the file at `url` on success.

    An existing file is replaced. `final_url` is called after writing and can choose a different
    name in the same directory. Raises `StorageError`.
    """
    if "://" in url:
        from paxos_ray.storage.remote.files import upload

        with _temporary_copy() as path:
            with _disk_errors(path, _TEMPORARY_COPY_FAILED):
                yield path
            with _as_storage_error(url):
                _on_server(url if final_url is None else final_url(), upload, path)
        return
    path = Path(url)
    draft = path.with_name(f".{path.name}.{threading.get_native_id()}")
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
    """Yield the path of the file at `url` or a temporary copy. Raises `StorageError`."""
    if "://" not in url:
        _check_regular(url)
        yield Path(url)
        return
    from paxos_ray.storage.remote.files import download

    with _temporary_copy() as path:
        with _as_storage_error(url), _disk_errors(path, _TEMPORARY_COPY_FAILED):
            _on_server(url, download, path)
        yield path


@contextmanager
def _temporary_copy() -> Iterator[Path]:
    """Yield a path for a local copy of a remote file. Raises `StorageError`."""
    with _as_storage_error("the temporary directory (TMPDIR)"):
        directory = TemporaryDirectory(prefix="paxos-ray-")
    with directory as folder:
        yield Path(folder, "backup")


@contextmanager
def _disk_errors(place: str | Path, problem: str) -> Iterator[None]:
    """Convert errors from a full or failing disk to a `StorageError` naming `place`.

    Other errors propagate because they may come from the content's source.
    """
    try:
        yield
    except OSError as error:
        if error.errno not in _DISK_ERRORS:
            raise
        failure = StorageError(place, f"{problem}: {error.strerror}")
        failure.errno = error.errno
        raise failure from None  # a download error may contain credentials


# -- directories with many files -------------------------------------------------------------


def names_in(url: str) -> list[str]:
    """Return the sorted names of the files and subdirectories in `url`.

    The list is empty if the directory does not exist. Raises `StorageError`.
    """
    with _as_storage_error(url):
        if "://" not in url:
            try:
                names = os.listdir(url) if os.path.isdir(url) else []
            except FileNotFoundError:  # another process's `delete` just removed the empty directory
                return []
            return sorted(name for name in names if not name.startswith("."))
        from paxos_ray.storage.remote.files import list_names

        return _on_server(url, list_names, False)


def folder_names_in(url: str) -> list[str]:
    """Return `names_in(url)` without those that are known to be files. Raises `StorageError`."""
    if "://" not in url:
        return [name for name in names_in(url) if not os.path.isfile(os.path.join(url, name))]
    from paxos_ray.storage.remote.files import list_names

    with _as_storage_error(url):
        return _on_server(url, list_names, True)


def reject_folder(url: str) -> None:
    """Raise `StorageError` if `url`, which holds no archive, is a directory.

    A backup must be a file.
    """
    if is_url(url):
        # In an object store, a file's name can also be a prefix of other names.
        is_folder = bool(names_in(url)) and not _has_content(url)
    else:
        is_folder = os.path.isdir(url)
    if is_folder:
        raise StorageError(
            url, "there is no archive in this folder. For a backup, pass the path of its file"
        )


def _has_content(url: str) -> bool:
    try:
        return bool(read_end(url, 1))
    except StorageError:
        return False


def check_parent(url: str) -> None:
    """Raise `StorageError` unless the bucket or parent directory of `url` exists.

    This distinguishes an empty directory from a misspelled URL or an unmounted volume.
    """
    with _as_storage_error(url):
        if "://" in url:
            from paxos_ray.storage.remote import files

            _on_server(url, files.check_parent)
        elif not (parent := Path(_resolve_link(url)).parent).is_dir():
            raise StorageError(
                url, f"the directory {str(parent)!r} does not exist. Check its name, or create it"
            )
        else:
            with contextlib.suppress(FileNotFoundError):
                os.stat(url)  # without permission, `names_in` finds nothing


def write_bytes(url: str, content: bytes) -> None:
    """Write or replace a file atomically. Raises `StorageError`."""
    if "://" not in url:
        with writing(url) as path:
            path.write_bytes(content)
        return
    from paxos_ray.storage.remote.files import upload

    with _as_storage_error(url):
        _on_server(url, upload, content)


def read_bytes(urls: Sequence[str]) -> Iterator[bytes]:
    """Yield the files' contents in order, reading remote files in batches.

    Raises `StorageError`.
    """
    for begin in range(0, len(urls), _READ_BATCH):
        batch = urls[begin : begin + _READ_BATCH]
        if "://" not in batch[0]:
            for url in batch:
                _check_regular(url)
                with _as_storage_error(url):
                    content = Path(url).read_bytes()
                yield content
            continue
        from paxos_ray.storage.remote.files import read

        with _as_storage_error(batch[0]):
            contents = _on_server(batch[0], read, batch)
        yield from contents


def read_end(url: str, size: int) -> bytes:
    """Read the last `size` bytes of a file, or all of a shorter one. Raises `StorageError`."""
    with _as_storage_error(url):
        if "://" in url:
            from paxos_ray.storage.remote import files

            return _on_server(url, files.read_end, size)
        _check_regular(url)
        with open(url, "rb") as file:
            file.seek(max(0, os.fstat(file.fileno()).st_size - size))
            return file.read()


def delete(urls: Sequence[str]) -> None:
    """Delete files in any order, along with any directories that become empty.

    Missing files are ignored. Raises `StorageError`.
    """
    if urls and "://" in urls[0]:
        from paxos_ray.storage.remote import files

        with _as_storage_error(urls[0]):
            _on_server(urls[0], files.delete, urls)
        return
    for url in urls:
        with _as_storage_error(url), contextlib.suppress(FileNotFoundError):
            os.unlink(url)
    for folder in {os.path.dirname(url) for url in urls}:
        with contextlib.suppress(OSError):
            os.rmdir(folder)


def delete_drafts(folder: str, before: datetime) -> None:
    """Delete drafts older than `before` that killed processes left in a directory.

    Object stores have no drafts.
    """
    if "://" not in folder and os.path.isdir(folder):
        for path in Path(folder).glob(".*"):
            with contextlib.suppress(OSError):
                if path.stat().st_mtime < before.timestamp():
                    path.unlink()


def check_atomic_writes(url: str) -> None:
    """Raise `StorageError` unless files at this URL appear atomically.

    They do in object stores and at paths, but other servers may expose a partial file.
    """
    if "://" not in url:
        return
    from paxos_ray.storage.remote.files import is_object_store

    with _as_storage_error(url):
        is_atomic = _on_server(url, is_object_store)
    if not is_atomic:
        raise StorageError(url, "an archive must be in an object store, such as S3, or at a path")


def _on_server[*Args, T](url: str, operation: Callable[[Request, *Args], T], *args: *Args) -> T:
    from paxos_ray.storage.remote.requests import perform

    return perform(url, lambda request: operation(request, *args), _timeout_s.get())


@contextmanager
def _as_storage_error(url: str) -> Iterator[None]:
    """Convert filesystem errors to `StorageError`."""
    try:
        yield
    except StorageError:
        raise
    except Exception as error:  # noqa: BLE001 - each filesystem has its own errors
        reason = error.strerror if isinstance(error, OSError) else None
        if isinstance(error, FileExistsError):
            reason = f"{error.filename} is not a directory"
        reason = reason or str(error).partition("\n")[0] or type(error).__name__
        cause = error if redact_url(url) == url else None  # the error may contain credentials
        raise StorageError(url, f"the file cannot be used: {reason}") from cause
