"""Remote file operations for `requests.perform` that hide server differences.

fsspec's `cat`, `rm` and default `mv` expand patterns such as `a[1]`, so they must not receive a
user's path.
"""

import asyncio
import glob
import math
import posixpath
import re
import stat
import time
import uuid
from collections.abc import Sequence
from contextlib import closing, suppress
from io import BytesIO
from pathlib import Path
from typing import Any

from paxos_ray.machines.user_code.annotations import signature_of
from paxos_ray.storage.remote import requests
from paxos_ray.storage.remote.requests import Request
from paxos_ray.wire.errors import StorageError

_OBJECT_STORES = {
    *("s3", "s3a", "gs", "gcs", "abfs", "abfss", "az", "oci", "ocilake", "oss", "r2", "memory"),
}
_RENAMING_SERVERS = {"sftp", "webdav", "ftp", "smb", "hdfs", "file"}

_PART_BYTES = 16 << 20
_MAX_PARTS = 10_000  # S3's limit for one object
_AZURE_BLOCKS = 4  # as many bytes as one part
_BLOCK_BYTES = 1 << 18
_SFTP_BLOCK_BYTES = 1 << 15  # one request

_DRAFT_NAME = re.compile(r"\.paxos-ray-(\d+)-[0-9a-f]{32}")
_MAX_DRAFT_AGE_S = 86_400


def is_object_store(request: Request) -> bool:
    """Return whether the server uses buckets and exposes only complete files."""
    return bool(request.protocols & _OBJECT_STORES)


def list_names(request: Request, skips_files: bool) -> list[str]:
    """List a directory. The result is empty if the path is missing or is a file.

    `skips_files` applies only to object stores, as other servers may report a directory as a file.
    """
    request.filesystem.invalidate_cache()  # other processes write there too
    try:
        # Only these servers fail when listing a file. Over HTTP, even a directory index has the
        # type "file".
        if request.protocols & _RENAMING_SERVERS:
            if request.call("info", request.path)["type"] == "file":
                return []
        if skips_files and is_object_store(request):
            listed = request.call("ls", request.path, detail=True)
            paths = [info["name"] for info in listed if info["type"] != "file"]
        else:
            paths = request.call("ls", request.path, detail=False)
    except FileNotFoundError:
        return []
    others = {str(path).strip("/") for path in paths} - {request.path.strip("/")}
    return sorted(set(map(posixpath.basename, others)))


def check_parent(request: Request) -> None:
    """Raise `StorageError` if the bucket or the parent directory does not exist."""
    if "memory" in request.protocols:
        return
    if is_object_store(request):
        kind, parent = "bucket", request.path.lstrip("/").partition("/")[0]
    else:
        kind, parent = "directory", posixpath.dirname(request.path.rstrip("/"))
    request.filesystem.invalidate_cache()
    try:
        if is_object_store(request):
            _check_bucket(request, parent)
        else:
            request.call("info", parent)
    except FileNotFoundError:
        raise StorageError(
            request.url, f"the {kind} {parent!r} does not exist. Check its name, or create it"
        ) from None


def _check_bucket(request: Request, bucket: str) -> None:
    """Raise `FileNotFoundError` if the bucket is missing.

    The credentials may be limited to objects, or to this prefix, so this lists the prefix. A plain
    `ls` would raise the same error for an empty prefix.
    """
    _, _, prefix = (request.path.strip("/") + "/").partition("/")
    if "s3" in request.protocols:
        bucket, prefix, _ = request.filesystem.split_path(request.path.rstrip("/") + "/")
        options = {"Prefix": prefix, "Delimiter": "/", **request.filesystem.req_kw}
        request.call("call_s3", "list_objects_v2", Bucket=bucket, MaxKeys=1, **options)
    elif "gs" in request.protocols:
        request.call("ls", bucket, prefix=prefix)
    elif "abfs" in request.protocols:
        request.run(_list_azure_prefix(request.filesystem, bucket, prefix), patience_s=0)
    else:
        request.call("info", bucket)


async def _list_azure_prefix(filesystem: Any, container: str, prefix: str) -> None:
    try:
        async with filesystem.service_client.get_container_client(container) as client:
            await anext(client.list_blobs(name_starts_with=prefix, results_per_page=1), None)
    except Exception as error:
        if getattr(error, "error_code", None) == "ContainerNotFound":
            raise FileNotFoundError(container) from None
        raise


def read(request: Request, urls: Sequence[str]) -> list[bytes]:
    """Read these files, concurrently if the filesystem supports it."""
    paths = [requests.resolve(url)[1] for url in urls]
    if not request.is_async:
        return [_read_file(request, path) for path in paths]
    cat_file = request.filesystem._cat_file  # noqa: SLF001 - fsspec's async API
    options = _memory_limits(request, "cat_file")

    async def read_all() -> list[bytes]:
        return list(await asyncio.gather(*(cat_file(path, **options) for path in paths)))

    return request.run(read_all())


def _read_file(request: Request, path: str) -> bytes:
    if is_object_store(request):
        return bytes(request.call("cat_file", path))
    content = BytesIO()
    with request.call("open", path, "rb") as file:
        while block := file.read(_BLOCK_BYTES):
            content.write(block)
            request.report_progress()
    return content.getvalue()


def read_end(request: Request, size: int) -> bytes:
    """Read up to `size` bytes from the end of the file."""
    request.filesystem.invalidate_cache()
    end = request.call("info", request.path)["size"]
    if not end:  # servers reject an empty range
        return b""
    start = max(0, end - size)
    if "s3" in request.protocols and request.is_async:
        return request.run(_read_s3_range(request.filesystem, request.path, start, end))
    return bytes(request.call("cat_file", request.path, start=start, end=end))


async def _read_s3_range(filesystem: Any, path: str, start: int, end: int) -> bytes:
    """Read a byte range from S3 without reading past its last byte.

    Some servers, such as rclone, send the whole object's checksum with a range. `cat_file` fails on
    them because botocore verifies that checksum when a read goes past the last byte.
    """
    bucket, key, _ = filesystem.split_path(path)
    response = await filesystem._call_s3(  # noqa: SLF001 - fsspec's async API
        "get_object", Bucket=bucket, Key=key, Range=f"bytes={start}-{end - 1}", **filesystem.req_kw
    )
    content = b""
    with closing(response["Body"]) as body:
        while len(content) < end - start and (block := await body.read(_BLOCK_BYTES)):
            content += block
    return content


def download(request: Request, target: Path) -> None:
    """Copy the file to a local path."""
    if "sftp" in request.protocols:  # fsspec ignores the callback
        _download_sftp(request, target)
    else:
        options = _memory_limits(request, "get_file")
        request.call("get_file", request.path, str(target), callback=_callback(request), **options)


def _download_sftp(request: Request, target: Path) -> None:
    """Download one part at a time.

    If the reader catches up with paramiko's prefetch thread, it requests the remaining blocks again
    and never frees the prefetched ones. A plain `get` would then hold the whole file in memory.
    """
    ftp = request.filesystem.ftp
    size = ftp.stat(request.path).st_size
    with ftp.open(request.path, "rb") as source, target.open("wb") as file:
        while True:
            if file.tell() % _PART_BYTES == 0:
                getattr(source, "_prefetch_data", {}).clear()
                source.prefetch(min(size, file.tell() + _PART_BYTES))
            if not file.write(source.read(_SFTP_BLOCK_BYTES)):
                return
            request.report_progress()


def upload(request: Request, source: Path | bytes) -> None:
    """Create or replace the file, atomically unless the server cannot rename files."""
    if not request.protocols & _RENAMING_SERVERS:
        _send(request, source, request.path)
        return
    folder = posixpath.dirname(request.path)
    _make_directory(request, folder)
    if isinstance(source, Path):  # once per backup, not for each of its large values
        _delete_old_drafts(request, folder)
    draft = posixpath.join(folder, f".paxos-ray-{int(time.time())}-{uuid.uuid4().hex}")
    try:
        _send(request, source, draft)
        request.report_progress()
    except BaseException as error:
        with suppress(Exception):
            request.filesystem.rm_file(draft)
        if not isinstance(error, PermissionError):
            raise
        _send(request, source, request.path)  # the account may be limited to certain names
        return
    try:
        _rename(request, draft)
    except Exception:  # noqa: BLE001 - each filesystem has its own errors
        request.call("info", draft)  # raises if the cause was a lost connection
        _send(request, source, request.path)  # if this fails, the draft is a complete copy
        with suppress(Exception):
            request.call("rm_file", draft)


def _send(request: Request, source: Path | bytes, path: str) -> None:
    size = source.stat().st_size if isinstance(source, Path) else len(source)
    if request.protocols & {"sftp", "webdav"}:
        with source.open("rb") if isinstance(source, Path) else BytesIO(source) as file:
            if "sftp" in request.protocols:  # fsspec ignores the callback
                request.filesystem.ftp.putfo(file, path, size, request.report_progress)
            else:
                options = {"callback": _callback(request), "chunk_size": _BLOCK_BYTES}
                request.call("upload_fileobj", file, path, size=size, **options)
    elif isinstance(source, Path):
        options = {"callback": _callback(request), **_memory_limits(request, "put_file", size)}
        request.call("put_file", str(source), path, sent_bytes=size, **options)
    else:
        options = _memory_limits(request, "pipe_file", size)
        request.call("pipe_file", path, source, sent_bytes=size, **options)


def _rename(request: Request, draft: str) -> None:
    filesystem = request.filesystem
    if "sftp" in request.protocols:
        with suppress(OSError):  # a private file must stay private
            filesystem.ftp.chmod(draft, stat.S_IMODE(filesystem.ftp.stat(request.path).st_mode))
    if "webdav" in request.protocols:  # WebDAV's `mv` copies and cannot overwrite
        request.report_progress()
        filesystem.client.move(draft, request.path, overwrite=True)
    else:
        request.call("mv", draft, request.path)


def _make_directory(request: Request, folder: str) -> None:
    """Create the target's parent, and check that the target is not a directory."""
    with suppress(FileNotFoundError, PermissionError):
        if request.call("info", request.path)["type"] == "directory":  # WebDAV would delete it
            raise StorageError(request.url, "it is a directory. End the URL with a slash")
        return
    # A concurrent upload may be creating the same directories, so allow one failure per directory.
    for _ in folder.split("/"):
        with suppress(Exception):  # the upload will report a persistent problem
            request.filesystem.makedirs(folder, exist_ok=True)
            return


def _delete_old_drafts(request: Request, folder: str) -> None:
    """Delete drafts left by killed uploads, if the server permits it."""
    with suppress(Exception):
        for path in request.call("ls", folder, detail=False):
            match = _DRAFT_NAME.fullmatch(posixpath.basename(path))
            if match and time.time() - int(match[1]) > _MAX_DRAFT_AGE_S:
                request.call("rm_file", posixpath.join(folder, match[0]))


def delete(request: Request, urls: Sequence[str]) -> None:
    """Delete files using few requests, ignoring missing files.

    S3 reports success for a bulk delete even if it is forbidden, so one file is always deleted
    separately.
    """
    paths = [requests.resolve(url)[1] for url in urls]
    if len(paths) > 2 and is_object_store(request) and not any(map(glob.has_magic, paths)):
        with suppress(Exception):  # bulk deletes are unsupported, or a file is already gone
            request.call("rm", paths[1:])
            del paths[1:]
    for path in paths:
        with suppress(FileNotFoundError):
            request.call("rm_file", path)


def _memory_limits(request: Request, method: str, size: int = 0) -> dict[str, Any]:
    """Return options that buffer a few small parts.

    By default, s3fs buffers ten 50 MiB parts, and adlfs over a hundred 4 MiB blocks.
    """
    if not request.is_async:
        return {}
    if "s3" in request.protocols:
        part_bytes = max(_PART_BYTES, math.ceil(size / _MAX_PARTS))
        options = {"chunksize": part_bytes, "max_concurrency": 1}
    elif "abfs" in request.protocols:
        chosen = request.filesystem.storage_options.get("max_concurrency")
        options = {"max_concurrency": chosen or _AZURE_BLOCKS}
    else:
        return {}
    supported = signature_of(getattr(request.filesystem, f"_{method}")).parameters
    return {name: value for name, value in options.items() if name in supported}


def _callback(request: Request) -> Any:
    from fsspec.callbacks import Callback

    return Callback(hooks={"progress": request.report_progress})
