"""Runs an application's Ray tasks and actors with their caller's code version.

Each gets a `runtime_env` with a setup hook and a variable that names the version, so Ray never uses
one worker for two versions. The hook reads the files from Ray's control service and does not need
access to the island.

The process that uploads the files keeps renewing a pin on them until it disconnects from Ray, which
stops its tasks. Ray retains the files for detached actors, and deletes them when no pin or detached
actor is left.
"""

import json
import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial, wraps
from io import BytesIO
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary
from zipfile import ZIP_DEFLATED, ZipFile

import ray

from paxos_ray.durable.data.deployment_fields import SourceRecord
from paxos_ray.durable.source.folders import unpacked
from paxos_ray.durable.source.modules import (
    MainVersion,
    UnpackedVersion,
    calling_version,
    prefixed_version,
)
from paxos_ray.durable.source.pieces import SourceFiles
from paxos_ray.durable.source.task_pickling import reduce_for_task
from paxos_ray.machines.user_code.applications import Application, with_ordinary_names
from paxos_ray.system.fork_safety import module_lock
from paxos_ray.system.process_changes import replace
from paxos_ray.transport import ray_internals
from paxos_ray.transport.ray_calls import RayConnection, call_ray, connection_id
from paxos_ray.transport.ray_internals import SETUP_HOOK_VARIABLE, Submission
from paxos_ray.transport.task_variables import USER_HOOK_VARIABLE, VERSION_VARIABLE, without_version
from paxos_ray.wire.environments import RuntimeEnv

PIN_S: Final = 600
_RENEWALS_PER_PIN: Final = 5

_ARCHIVE_FOLDER: Final = "paxos-ray-source/"
"""Hides the files from imports, as Ray puts a detached actor's archive on `sys.path`."""


class _Upload(NamedTuple):
    """The files of a version in Ray's control service."""

    digest: str
    """The digest of the version, unless the application has changed one of its files."""
    record: SourceRecord

    @property
    def uri(self) -> str:
        return f"gcs://_ray_pkg_paxos_ray_{self.digest}.zip"


_uploads: dict[tuple[str, str], _Upload] = {}  # keyed by connection ID and version ID
_lock = module_lock(globals(), "_lock", threading.Lock)
_thread_versions: WeakKeyDictionary[threading.Thread, str] = WeakKeyDictionary()


def pass_versions_to_tasks() -> None:
    """Make this process's future tasks and actors use their caller's version."""
    ray_internals.wrap_submissions(_runtime_env_for)
    ray_internals.add_reducer(reduce_for_task)
    replace(threading.Thread, "start", _following_ray_data)


def set_up_worker() -> None:
    """Install the version in a Ray worker.

    Ray calls this setup hook by name, including when it restarts a detached actor.
    """
    digest, fields = json.loads(os.environ[VERSION_VARIABLE])
    upload = _Upload(digest, SourceRecord._make(fields))
    version = MainVersion(upload.record, unpacked(digest, partial(_download, upload.uri)))
    version.install()
    _uploads[connection_id(), version.id] = upload
    ray_internals.rename_loaded_modules(with_ordinary_names)
    if hook := os.getenv(USER_HOOK_VARIABLE):
        ray_internals.run_setup_hook(hook)


def _runtime_env_for(submission: Submission) -> RuntimeEnv:
    given = submission.runtime_env
    variables = without_version(given.get("env_vars") or {})
    is_inherited = bool(os.getenv(VERSION_VARIABLE))
    inherited_hook = os.getenv(USER_HOOK_VARIABLE if is_inherited else SETUP_HOOK_VARIABLE, "")
    hook = variables.get(SETUP_HOOK_VARIABLE, inherited_hook)
    package = submission.module.partition(".")[0]
    serves_all = package == "paxos_ray" or (package == "ray" and submission.is_detached)
    version = None if serves_all else _version_for(submission.module)
    if not isinstance(version, UnpackedVersion):
        variables |= {SETUP_HOOK_VARIABLE: hook, VERSION_VARIABLE: ""}
        return {**given, "env_vars": variables} if is_inherited else given
    ray.get_runtime_context()  # if this call would auto-connect to Ray, connect now
    upload = _upload_once(version)
    variables[SETUP_HOOK_VARIABLE] = f"{__name__}.{set_up_worker.__name__}"
    variables[USER_HOOK_VARIABLE] = hook
    variables[VERSION_VARIABLE] = json.dumps(upload)
    runtime_env = {**given, "env_vars": variables}
    modules = list(given.get("py_modules") or ())
    if submission.is_detached:
        modules.append(upload.uri)
    if modules:  # Ray would drop this process's modules, which may include this package
        modules += ray.get_runtime_context().runtime_env.get("py_modules") or ()
        runtime_env["py_modules"] = list(dict.fromkeys(modules))
    return runtime_env


def _version_for(module: str) -> Application | None:
    return (
        calling_version(module)
        or prefixed_version(_thread_versions.get(threading.current_thread(), ""))
        or Application.of_process
    )


def _following_ray_data(start: Callable[[threading.Thread], None]) -> Callable[..., None]:
    """Wrap `Thread.start` so that Ray Data's threads inherit the caller's version.

    Ray Data submits each job's tasks from new threads, which do not have the step's context.
    """

    @wraps(start)
    def start_with_version(thread: threading.Thread) -> None:
        caller = sys._getframe(1).f_globals.get("__name__")  # noqa: SLF001 - it is documented
        version = _version_for("") if str(caller).startswith("ray.data.") else None
        if isinstance(version, UnpackedVersion):
            _thread_versions[thread] = version.id
        start(thread)

    return start_with_version


def _upload_once(version: UnpackedVersion) -> _Upload:
    """Upload a version's files, once per connection.

    They are read from the local directory, because a detached step can outlive the store's copy.
    """
    key = connection_id(), version.id
    with _lock:
        if key not in _uploads:
            files = SourceFiles(
                {name: (version.folder.path / name).read_bytes() for name in version.file_names}
            )
            upload = _Upload(files.digest, version.record._replace(include=[], exclude=[]))
            arguments = upload.uri, _archive_of(files)
            call_ray(ray_internals.pin_package, *arguments, PIN_S)
            threading.Thread(
                target=_renew_pin, args=(RayConnection(), *arguments), daemon=True
            ).start()
            _uploads[key] = upload
        return _uploads[key]


def _renew_pin(connection: RayConnection, uri: str, archive: bytes) -> None:
    while True:
        time.sleep(PIN_S / _RENEWALS_PER_PIN)
        if connection.end() is not None:
            return
        with suppress(Exception):  # Ray's control service is unavailable
            call_ray(ray_internals.pin_package, uri, archive, PIN_S)


def _archive_of(files: SourceFiles) -> bytes:
    buffer = BytesIO()
    with ZipFile(buffer, "w", ZIP_DEFLATED) as archive:
        for name, content in files.contents.items():
            archive.writestr(_ARCHIVE_FOLDER + name, content)
    return buffer.getvalue()


def _download(uri: str) -> SourceFiles:
    with ZipFile(BytesIO(ray_internals.read_package(uri))) as archive:
        return SourceFiles(
            {name.removeprefix(_ARCHIVE_FOLDER): archive.read(name) for name in archive.namelist()}
        )
