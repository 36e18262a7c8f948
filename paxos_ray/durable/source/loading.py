"""Loads a deployment's version of an application into this process."""

import asyncio
import sys
import threading
import traceback
from collections.abc import Callable, Iterable
from functools import cache, partial
from types import ModuleType
from typing import Final, NamedTuple, override
from weakref import WeakKeyDictionary

from paxos_ray.client.client import Client
from paxos_ray.durable.code.code_reader import unwrap
from paxos_ray.durable.code.program_hosts import ProgramHosts
from paxos_ray.durable.data.deployment_fields import SourceRecord
from paxos_ray.durable.source.changed_files import ProgramFiles, files_of
from paxos_ray.durable.source.folders import Folder, unpacked
from paxos_ray.durable.source.modules import MainVersion, PrefixedVersion, UnpackedVersion
from paxos_ray.durable.source.pieces import SourceFiles
from paxos_ray.durable.source.transfer import download
from paxos_ray.machines.errors import InvalidClass, UnknownObject, format_error
from paxos_ray.machines.user_code.applications import (
    Application,
    member_of,
    running_imports,
    with_ordinary_names,
    without_inputs,
)
from paxos_ray.system.fork_safety import module_lock
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import StorageError

_MAX_TRACEBACK_LENGTH: Final = 6_000
_REIMPORT_WARNING: Final = (
    "a stored version of %r imports these modules afresh from its stored files: %.2000s. Its "
    "runs do not see anything that this program has set in them at run time. If they need that, "
    "name the module in source=paxos_ray.Source(shared=[…]), or move the runs to the current code "
    "with move_runs"
)


class ImportFailed(InvalidClass):
    """A deployment's files cannot be unpacked or imported. A retry may succeed."""


class _Deployed(NamedTuple):
    digest: str
    module: ModuleType
    importing: frozenset[str]  # the modules that passed the class while being imported


class _LiveChoice(NamedTuple):
    """A stored version's `live` modules, valid while the program's `files` are unchanged."""

    files: ProgramFiles
    live: dict[str, ModuleType | None]
    check: Callable[[], None]


class _OwnApplication(Application):
    """The program's own modules.

    The program may wait for its hosts while it is still importing the modules in `importing`, so
    the hosts must not wait for those imports to finish.
    """

    def __init__(self, packages: Iterable[str], importing: frozenset[str]) -> None:
        super().__init__(packages)
        self._importing = importing

    @override
    def module(self, name: str) -> ModuleType:
        present = sys.modules.get(name) if name in self._importing else None
        return present or super().module(name)


_loop_for_imports = cache(asyncio.new_event_loop)
# A second loop would be dropped without being closed.
_loop_lock = module_lock(globals(), "_loop_lock", threading.Lock)
_deployed: dict[tuple[str, str, str], _Deployed] = {}  # keyed by group, module and class
_choices: WeakKeyDictionary[ProgramHosts, dict[tuple[str, ...], _LiveChoice]] = WeakKeyDictionary()
# All hosts and detached steps of a version need the same choice.
_choice_lock = module_lock(globals(), "_choice_lock", threading.Lock)


def note_imported_source(group: str, record: SourceRecord) -> None:
    """Record that this program has imported the files that `record` describes.

    Its embedded islands, test islands and run checks then use its own modules, including any mocks.
    """
    module = sys.modules[record.module]
    importing = frozenset((record.module, *(name for name, _ in running_imports())))
    _deployed[group, record.module, record.qualname] = _Deployed(record.digest, module, importing)


def install(client: Client, group: str, record: SourceRecord) -> None:
    """Install a version under the ordinary module names, in a process started for it.

    Raises `ImportFailed`.
    """
    MainVersion(record, _unpack(client, group, record)).install()


def import_class(client: Client, group: str, record: SourceRecord) -> tuple[Application, type]:
    """Import a record's version in this process and return the version and its class.

    Blocks while the island is unavailable. Raises `ImportFailed`.
    """
    application = _application_of(client, group, record)
    _provide_event_loop()
    try:
        cls, _ = unwrap(member_of(application.module(record.module), record.qualname))
    except BaseException as error:  # noqa: BLE001 - an import can raise anything
        why = describe_failure(error, application)
        raise ImportFailed(f"{record.qualname} cannot be imported: {why}") from None
    return application, cls


def describe_failure(error: BaseException, application: Application) -> str:
    """Format an import error, followed by the user's part of its traceback."""
    trace = traceback.TracebackException.from_exception(error)
    own = __file__.rpartition("durable")[0]
    trace.stack[:] = [
        frame
        for frame in trace.stack
        if not frame.filename.startswith(own) and "importlib" not in frame.filename
    ]
    lines = without_inputs("".join(trace.format()))[-_MAX_TRACEBACK_LENGTH:]
    text = f"{without_inputs(format_error(error))}\n{lines}"
    if isinstance(application, UnpackedVersion):
        text = text.replace(f"{application.folder.path}/", "")
    if isinstance(error, ModuleNotFoundError | FileNotFoundError):
        text += (
            "If that is a part of the application, add it with "
            "source=paxos_ray.Source(include=[…]) or --include. Libraries must be installed on the "
            "nodes"
        )
    elif trace.stack and trace.stack[-1].name == "signal":
        text += "A host cannot have signal handlers. Set them in a function that your program calls"
    return with_ordinary_names(text.strip())


def _provide_event_loop() -> None:
    """Set an event loop in case a module asks for one.

    Python creates one automatically only in the main thread.
    """
    if threading.current_thread() is not threading.main_thread():
        try:
            asyncio.get_event_loop()
        except RuntimeError:
            with _loop_lock:
                asyncio.set_event_loop(_loop_for_imports())


def _application_of(client: Client, group: str, record: SourceRecord) -> Application:
    main = Application.of_process
    if isinstance(main, MainVersion) and main.record.digest == record.digest:
        return main
    own = _deployed.get((group, record.module, record.qualname))
    if own and own.digest == record.digest and own.module is sys.modules.get(record.module):
        return _OwnApplication(record.packages, own.importing)
    unpack = cache(partial(_unpack, client, group, record))
    hosts = client.link.hosts
    if not isinstance(hosts, ProgramHosts) or sys.modules.keys().isdisjoint(record.packages):
        return PrefixedVersion.of(record, unpack)
    choices = _choices.setdefault(hosts, {})
    key = group, record.digest, record.module, *record.shared
    files = files_of(group)
    if key not in choices or choices[key].files is not files:
        version = UnpackedVersion(record, unpack())  # can block, so do it before locking
        with _choice_lock:
            if key not in choices or choices[key].files is not files:
                choices[key] = _choose_live_modules(group, version, files)
                hosts.repeat_check(key, choices[key].check)
    return PrefixedVersion.of(record, unpack, choices[key].live)


def _choose_live_modules(group: str, version: UnpackedVersion, files: ProgramFiles) -> _LiveChoice:
    """Choose the program's modules that a stored version uses, and warn about the others."""
    from paxos_ray.durable.source.live_modules import LiveWatch, choose_modules

    folder = version.folder.path
    stored = SourceFiles({name: (folder / name).read_bytes() for name in version.file_names})
    importing = {module for own in _deployed.copy().values() for module in own.importing}
    changed = files.changes_since(stored)
    choice = choose_modules(stored, version.record.module, changed, version.shares, importing)
    if not sys.modules.keys().isdisjoint(choice.reimported):
        reasons = (f"{module} ({reason})" for module, reason in choice.reimported.items())
        log.warning(_REIMPORT_WARNING, group, ", ".join(reasons))
    live = {module: sys.modules.get(module) for module in choice.live}
    return _LiveChoice(files, live, LiveWatch(group, stored, choice).check)


def _unpack(client: Client, group: str, record: SourceRecord) -> Folder:
    try:
        return unpacked(record.digest, partial(download, client, group, record.digest))
    except (StorageError, UnknownObject) as error:
        why = f"the files of {record.qualname} cannot be used: {error}"
        raise ImportFailed(why) from None
