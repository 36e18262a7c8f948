"""Handles the source of a group that is used without passing its class.

The stored files run, as they would on Ray. Only passing a class checks and deploys an edit and
supplies its migrations.
"""

import sys
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path

from paxos_ray.client.client import Client
from paxos_ray.durable.data.deployment_fields import SourceRecord
from paxos_ray.durable.source.loading import note_imported_source
from paxos_ray.durable.source.pieces import SourceFiles, is_metadata
from paxos_ray.durable.source.transfer import list_files
from paxos_ray.system.logs import log


def compare_with_disk(client: Client, group: str, record: SourceRecord) -> None:
    """Warn if the program's files differ from the stored ones. Blocks.

    If they match and the program has imported the class, lets the hosts use the program's modules.
    """
    stored = {
        n: d for n, d in list_files(client, group, record.digest).items() if not is_metadata(n)
    }
    roots = {package: _root_of(package) for package in record.packages}
    if (own_root := roots.get(record.module.partition(".")[0])) is None:
        return  # this program does not have the application
    contents = {}
    for name in stored:
        root = roots.get(name.partition("/")[0].removesuffix(".py")) or own_root
        with suppress(OSError):  # an unreadable file counts as changed
            contents[name] = (root / name).read_bytes()
    present = SourceFiles(contents).digests
    if changed := [name for name, digest in stored.items() if present.get(name) != digest]:
        log.warning(
            "the actors %r are running their stored files, although these files have changed: "
            "%.1000s. To run the current files, pass the class to island.actors before the "
            "actors are used",
            group,
            ", ".join(changed),
        )
    elif hasattr(sys.modules.get(record.module), record.qualname.partition(".")[0]):
        note_imported_source(group, record)


def _root_of(package: str) -> Path | None:
    """Return the directory that a top-level package or module is imported from."""
    with suppress(ImportError, ValueError):
        if (spec := find_spec(package)) is not None:
            paths = spec.submodule_search_locations or [spec.origin or ""]
            return next((Path(path).parent for path in paths if path), None)
    return None
