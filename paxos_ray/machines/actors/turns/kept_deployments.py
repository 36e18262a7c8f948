"""Replaced deployments that runs still need. Part of `ActorHosts`."""

from collections.abc import Container, Mapping
from typing import Any

from paxos_ray.machines.actors.schema.run_rows import VersionUse
from paxos_ray.machines.actors.schema.source_rows import root_of
from paxos_ray.machines.actors.tables import Tables
from paxos_ray.machines.actors.turns.sources import Sources
from paxos_ray.machines.user_code.old_formats.bare_code import has_bare_bytecode

_PICKLES = "code", "companions", "related", "related to", "names", "arguments"


class KeptDeployments:
    """The replaced deployments that runs still need.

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
