"""The code that a group keeps: replaced deployments that runs still need, and source files."""

from collections.abc import Container, Mapping
from typing import Any

from paxos_ray.machines.actors.schema.run_rows import VersionUse
from paxos_ray.machines.actors.schema.source_rows import Piece, children_of, root_of
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.actors.turns.uploads import Uploads
from paxos_ray.machines.errors import AlreadyDeployed
from paxos_ray.machines.user_code.old_formats.bare_code import has_bare_bytecode

_PICKLES = "code", "companions", "related", "related to", "names", "arguments"


class Sources:
    """The source files of a group's deployments. Part of `ActorStore`.

    Pieces are reference counted: each is removed when no deployment or other piece refers to it.
    The store therefore never holds a piece without all of its descendants.

    The pieces of the current, the previous and the kept deployments.
    """

    def __init__(self, tables: Tables) -> None:
        self._pieces = tables.source_pieces
        self._uses = tables.source_uses

    def retain(self, root: str, uploads: Uploads, group: str) -> None:
        """Retain a source for another deployment, taking new pieces from the group's uploads.

        If a piece is missing, raises `AlreadyDeployed` and changes nothing.
        """
        new: dict[str, Piece] = {}
        pending = [root]
        while pending:
            digest = pending.pop()
            if digest in new or digest in self._uses:
                continue
            piece = uploads.get(group, digest)
            if piece is None:
                raise AlreadyDeployed("the island lacks some files of this deployment: repeat it")
            new[digest] = piece
            pending += children_of(piece)
        uploads.remove(group, list(new))
        self._count(root, 1)
        for digest, piece in new.items():
            self._pieces.put(digest, piece)
            for child in children_of(piece):
                self._count(child, 1)

    def release(self, root: str) -> None:
        """Undo one `retain` and remove the pieces that are no longer needed."""
        pending = [root]
        while pending:
            digest = pending.pop()
            uses = self._count(digest, -1)
            piece = None if uses > 0 else self._pieces.pop(digest)
            if piece is not None:
                pending += children_of(piece)

    def _count(self, digest: str, change: int) -> int:
        (before,) = self._uses.pop(digest) or (0,)
        if before + change > 0:
            self._uses.put(digest, (before + change,))
        return before + change


class KeptDeployments:
    """Replaced deployments that runs still need. Part of `ActorHosts`.

    Also counts the runs that need each version, whether or not it was replaced.
    """

    def __init__(self, tables: Tables) -> None:
        self._rows = tables.kept_deployments
        self.sources = Sources(tables)
        """A deployment retains its source until it is dropped here."""
        self.uses: dict[int, VersionUse] = {}
        """The run counts for each version, including every kept version."""

    def get(self, version: int) -> Any:
        """Return a version's deployment if it is kept."""
        row = self._rows.get(version)
        return None if row is None else row.fields

    def add(self, version: int, deployment: Mapping[str, Any]) -> None:
        """Keep a deployment until `drop_unused` finds no need for it."""
        self._rows.put(version, (deployment,))
        self.uses.setdefault(version, VersionUse())

    def share_text(self, donor: Mapping[str, Any]) -> None:
        """Give `donor`'s pickles to the versions that stored the same code without its text.

        Runs that are pinned to those versions can then continue on another Python version.
        """
        if has_bare_bytecode(donor.get("code", b"")):
            return
        for version in self.uses:
            kept = self.get(version) or {}
            is_same = all(kept.get(name) == donor.get(name) for name in ("fingerprint", "python"))
            if is_same and has_bare_bytecode(kept.get("code", b"")):
                self._rows.put(version, ({**kept, **{name: donor[name] for name in _PICKLES}},))

    def count(self, version: int, is_failed: bool, change: int) -> None:
        """Add `change` to the number of runs that need this version."""
        open, failed = self.uses.get(version, (0, 0))
        use = (open, failed + change) if is_failed else (open + change, failed)
        self.uses[version] = tuple.__new__(VersionUse, use)

    def drop_unused(self, of_hosts: Container[int]) -> None:
        """Drop the versions without runs, except `of_hosts`, whose hosts may start runs."""
        for version, use in list(self.uses.items()):
            if not any(use) and version not in of_hosts:
                del self.uses[version]
                row = self._rows.pop(version)
                if row is not None and (root := root_of(row.fields)) is not None:
                    self.sources.release(root)

    def snapshot(self) -> dict[str, Any]:
        """Return the version counts for the store's head.

        Snapshots at earlier feature levels must omit this key.
        """
        uses = {version: tuple(use) for version, use in self.uses.items()}
        return {"version uses": uses} if uses else {}

    def load(self, head: Any) -> None:
        """See `Standard.load`."""
        uses = head.get("version uses", {})
        self.uses = {version: VersionUse._make(use) for version, use in uses.items()}
