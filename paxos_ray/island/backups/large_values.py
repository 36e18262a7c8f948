"""Copies large values for backups, restores and recoveries.

A backup stores large values in a directory next to its file, so later backups write only the new
ones. An encrypted backup cannot recognize the earlier files, so it replaces them all. A recovery
copies the values from the survivors to the new island.
"""

import sys
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING
from uuid import uuid4

from paxos_ray.client.client import Client
from paxos_ray.client.interfaces import CallFailed
from paxos_ray.client.large_values import (
    CallDeadline,
    fetch,
    is_lost,
    is_stored,
    prolong,
    send,
)
from paxos_ray.handles import large_map
from paxos_ray.handles.large_map import referenced_values
from paxos_ray.handles.objects import list_objects
from paxos_ray.island.backups.state_copy import ANSWER_TIMEOUT_S
from paxos_ray.machines.actors.runs.values import BACKUPS, PACKS, REFERENCES_MAP
from paxos_ray.retry import Deadline
from paxos_ray.storage.backups.encryption import NO_KEYS, Encryption, PrivateKeys
from paxos_ray.storage.backups.replacement import CLEANUP_TIMEOUT_S
from paxos_ray.storage.backups.value_files import (
    ValueIndex,
    read_value,
    write_naming_key,
    writing_value,
)
from paxos_ray.storage.locations import delete, names_in, store_timeout, write_bytes
from paxos_ray.wire.errors import (
    PaxosError,
    StorageError,
    TimedOut,
    ValuesMissing,
    error_line,
    warn_caller,
)
from paxos_ray.wire.large_values import Content, JoinedValue, format_keys, split_key
from paxos_ray.wire.urls import redact_url

if TYPE_CHECKING:
    from paxos_ray.coordinator.relaying.members import Member

FOLDER = ".values/"
"""The suffix that turns a backup's URL into the URL of its values directory."""

PROLONG_INTERVAL_S = 10.0
"""How often a backup extends the lifetime of values that are no longer referenced."""

_TRANSFER_TIMEOUT_S = 600.0  # per value
_RETRY_DELAY_S = 0.2  # before retrying unresponsive citizens


@contextmanager
def keeping_freed_packs(client: Client) -> Iterator[None]:
    """Give freed packs the grace period of other values, which `retained` can then extend.

    Does nothing if the island has no packs.
    """
    key = BACKUPS + uuid4().hex
    has_packs = REFERENCES_MAP in list_objects(client) and (
        client.read((REFERENCES_MAP, "map.count", (PACKS,))).result()
    )
    try:
        if has_packs:
            with suppress(PaxosError):  # an island that accepts no writes frees no packs
                put = REFERENCES_MAP, "map.put", (key, None, None, True)
                client.write(put).result(ANSWER_TIMEOUT_S)
        yield
    finally:
        if has_packs:
            with suppress(PaxosError):  # the key ends with the session
                client.write((REFERENCES_MAP, "map.delete", (key,))).result(ANSWER_TIMEOUT_S)


@contextmanager
def retained(client: Client, contents: Collection[Content]) -> Iterator[None]:
    """Make the voters retain these values, even if their keys are overwritten."""
    done = threading.Event()

    def run() -> None:
        while not done.wait(PROLONG_INTERVAL_S):
            with suppress(PaxosError):  # if a value is deleted meanwhile, `save_values` notices
                unreferenced = set(contents).difference(
                    referenced_values(client, _TRANSFER_TIMEOUT_S)
                )
                deadline = CallDeadline("keeping large values", None)
                prolong(client.link.value_stores, unreferenced, deadline)

    if contents:
        threading.Thread(target=run, name="backup", daemon=True).start()
    try:
        yield
    finally:
        done.set()


def save_values(
    client: Client,
    url: str,
    values: Mapping[Content, Sequence[str]],
    report: Callable[[str], None],
    encryption: Encryption | None = None,
) -> list[str]:
    """Write values to the directory of the backup at `url`, skipping intact copies.

    Returns the sorted keys of the values that the island has lost. Raises `StorageError`, or
    `TimedOut` if a value is not lost but cannot be read.
    """
    folder, value_stores = url + FOLDER, client.link.value_stores
    stored_ids = set(names_in(folder)) if values and encryption is None else set()

    def save(content: Content) -> bool:
        report(f"large value of {content.size / 1e6:,.0f} MB")
        if content.id in stored_ids:
            if _read(folder, content.id, content, NO_KEYS) is not None:
                return True
            stored_ids.remove(content.id)
            delete([folder + content.id])
        content_bytes = fetch(
            value_stores, content, CallDeadline("reading a large value", _TRANSFER_TIMEOUT_S)
        )
        if content_bytes is None:
            return False
        if encryption is None:
            write_bytes(folder + content.id, bytes(content_bytes))
        else:
            with writing_value(folder + encryption.value_name(content.id), encryption) as write:
                write(bytes(content_bytes))
        return True

    missing = [content for content in values if not save(content)]
    deadline = Deadline(large_map.PATIENCE_S)  # new voters may still be fetching the values
    while missing and not deadline.expired:
        time.sleep(_RETRY_DELAY_S)
        missing = [content for content in missing if not save(content)]
    referenced = referenced_values(client) if missing else {}
    for content in missing:
        if content not in referenced or not is_lost(
            value_stores, content, CallDeadline("a backup", None)
        ):
            raise TimedOut(f"the value of {format_keys(values[content])} could not be read")
    if values and encryption is not None:
        write_naming_key(folder, encryption)
    return sorted(key for content in missing for key in values[content])


@contextmanager
def deleting_values_on_error(url: str, encryption: Encryption | None) -> Iterator[None]:
    """Delete the values of an encrypted backup that fails, since no later one can reuse them."""
    try:
        yield
    except BaseException:
        if encryption is not None:
            with suppress(StorageError), store_timeout(CLEANUP_TIMEOUT_S):
                names = names_in(url + FOLDER)
                delete([url + FOLDER + name for name in names if name.startswith(encryption.id)])
        raise


def stored_values(
    island: str,
    folder: str,
    values: Mapping[Content, Sequence[str]],
    private_keys: PrivateKeys,
    accept_loss: bool,
) -> Iterator[JoinedValue]:
    """Read values from a backup's or archive's directory during a restore.

    Raises `StorageError` if a value is damaged or missing. With `accept_loss`, missing values cause
    a `ValuesMissing` warning instead.
    """
    if not values:
        return
    index = ValueIndex(folder, private_keys)
    missing = sorted(
        key for content, keys in values.items() if index.find(content) is None for key in keys
    )
    if missing:
        cause = f"are not in {redact_url(folder)}"
        if index.missing_key_files:
            key_files = ", ".join(index.missing_key_files)
            cause = f"cannot be located in {redact_url(folder)} (missing file: {key_files})"
        if index.has_locked_values:
            cause += " or need another private key"
        if not accept_loss:
            raise StorageError(
                folder,
                f"some large values {cause}: {format_keys(missing)}. To restore the island without "
                "them, pass accept_loss=True (--accept-loss)",
            )
        text = f"island {island!r} is restored without large values that {cause}"
        warn_of_missing(text, missing)
    for content, keys in values.items():
        if (name := index.find(content)) is None:
            continue
        value = _read(folder, name, content, private_keys)
        if value is None:
            raise StorageError(
                folder + name,
                f"the file is damaged. It contains the value of {format_keys(keys)}: replace it "
                "with an intact copy. To restore the island without that value, delete it and pass "
                "accept_loss=True (--accept-loss)",
            )
        yield value


def spread_values(
    client: Client, folder: str, contents: Collection[Content], private_keys: PrivateKeys
) -> None:
    """Send values to a restored island's voters until more than half have each one.

    Raises `TimedOut`, or `StorageError` if the voters are out of space.
    """
    if not contents:
        return
    value_stores = client.link.value_stores
    index = ValueIndex(folder, private_keys)
    for content in contents:
        deadline = CallDeadline("sending a large value", _TRANSFER_TIMEOUT_S)
        name = None if is_stored(value_stores, content, deadline) else index.find(content)
        value = None if name is None else _read(folder, name, content, private_keys)
        while value is not None and not send(value_stores, value, deadline):
            time.sleep(_RETRY_DELAY_S)


def pass_values(name: str, first: Member, survivors: Sequence[Member]) -> None:
    """Copy the survivors' large values to a recovered island's first citizen.

    The citizen then persists its state. Raises `StorageError` or `TimedOut`.
    """
    try:
        for fields in first.citizen.lacking_values.remote(sys.maxsize).get()[1]:
            content = Content(*fields)
            for source in survivors:
                if source.citizen.has_value.remote(fields).get(ANSWER_TIMEOUT_S + content.verify_s):
                    pieces = ((n, source.read_piece(fields, n)) for n in range(content.pieces))
                    if any(first.keep_piece(fields, n, piece).get() for n, piece in pieces):
                        break
        first.citizen.finish_restore.remote().get()
    except CallFailed as error:
        reason = f"its first citizen did not get the large values ({error_line(error, -1)})"
        raise TimedOut(f"island {name!r}: {reason}; try again") from None


def warn_of_missing(text: str, keys: Sequence[str]) -> None:
    """Issue a `ValuesMissing` warning for these `REFERENCES_MAP` keys."""
    message = f"{text}: {format_keys(keys)}. Put them again, or delete their keys"
    warn_caller(ValuesMissing(message, tuple(map(split_key, keys))))


def _read(folder: str, name: str, content: Content, keys: PrivateKeys) -> JoinedValue | None:
    """Read a value from a backup, or return None if it is damaged. Raises `StorageError`."""
    value = read_value(folder, name, content, keys)
    return None if value is None else JoinedValue([value], content.piece_bytes, content.id)
