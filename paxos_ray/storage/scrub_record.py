"""The file that records which erasures a citizen has scrubbed from its other files."""

import json
from pathlib import Path
from typing import Final, NamedTuple

from paxos_ray.core.log import NOTHING
from paxos_ray.core.position import Position
from paxos_ray.storage.file import as_storage_error
from paxos_ray.system.files import sync_to_disk

FORMAT: Final = 1


class ScrubRecord(NamedTuple):
    """A citizen's scrub progress.

    Attributes:
        erased: The position of the latest known erasure.
        scrubbed: The position of the latest erasure that is gone from all files.
        is_presumed: Whether `erased` is only the latest position at which an earlier release
            could have erased an actor without leaving a record.
        is_citizen_file_old: Whether the citizen's file may have been written without
            `secure_delete`, so that its unused space can contain deleted data.
        is_state_file_old: Whether that applies to the state file.
    """

    erased: Position = NOTHING
    scrubbed: Position = NOTHING
    is_presumed: bool = False
    is_citizen_file_old: bool = False
    is_state_file_old: bool = False


_UNKNOWN: Final = ScrubRecord(is_citizen_file_old=True, is_state_file_old=True)


def read_record(citizen_file: Path) -> ScrubRecord:
    """Read the record next to a citizen's file.

    If the record is unreadable, no file counts as clean.
    """
    try:
        fields = json.loads(_path_of(citizen_file).read_bytes())
        if fields.pop("version") != FORMAT:
            return _UNKNOWN
        erased = Position(*map(int, fields.pop("erased")))
        scrubbed = Position(*map(int, fields.pop("scrubbed")))
        return ScrubRecord(erased, scrubbed, **fields)
    except FileNotFoundError:
        return ScrubRecord()
    except OSError, ValueError, LookupError, TypeError, AttributeError:
        return _UNKNOWN


def write_record(citizen_file: Path, record: ScrubRecord) -> None:
    """Replace the record atomically and durably. Raises `StorageError`."""
    if not citizen_file.exists():  # the citizen has left the island
        return
    path = _path_of(citizen_file)
    draft = Path(f"{path}.part")
    with as_storage_error(path):
        draft.touch(0o600)
        draft.write_text(json.dumps({"version": FORMAT, **record._asdict()}))
        sync_to_disk(draft)
        draft.replace(path)
        sync_to_disk(path.parent)


def _path_of(citizen_file: Path) -> Path:
    return Path(f"{citizen_file}-scrub")
