"""Store operations for the code versions of runs, and for the deployed source files."""

from collections.abc import Sequence
from typing import Any

from paxos_ray.machines.actors.methods.base import LOAD_BYTES, StoreBase, take
from paxos_ray.machines.actors.schema.answers import VersionsSummary
from paxos_ray.machines.actors.schema.rows import Plain, parser_of, plain, plain_row
from paxos_ray.machines.actors.schema.run_rows import (
    BEGUN,
    MOVE,
    PAUSED,
    RESUME_RUN,
    RUN_KEYS,
    RunKey,
    RunRecord,
    RunVersion,
)
from paxos_ray.machines.actors.schema.source_rows import Piece
from paxos_ray.machines.context import Context
from paxos_ray.machines.errors import UnknownObject, WrongRunState
from paxos_ray.machines.level import Feature
from paxos_ray.machines.standard.method_spec import change, query, since
from paxos_ray.machines.values.argument_kinds import POSITIVE, TEXT, list_of

_for_pinned_runs = since(Feature.PINNED_RUNS)


class VersionMethods(StoreBase):
    """`ActorStore` mixin for run versions and source files."""

    __slots__ = ()

    @_for_pinned_runs
    @change(key=TEXT, id=TEXT)
    def pin_run(self, context: Context, key: str, id: str) -> int:
        """Pin a run to the code it last ran with and return that version."""
        run = self._known(key, id)
        if run.state not in BEGUN:
            raise WrongRunState(f"the run {id!r} cannot be pinned: it is {run.state}")
        versions = self._runs.versions
        row = versions.of(run)
        versions.change(context, run, row._replace(is_pinned=True, is_moving=False))
        if run.state == PAUSED:
            self._runs.send(context, key, id, RESUME_RUN)
        return row.version

    @since(Feature.SOURCE)
    @change(runs=RUN_KEYS)
    def resume_runs(self, context: Context, runs: Sequence[RunKey]) -> None:
        """Replay runs that their host has paused, or is about to pause, for an import."""
        for key, id in runs:
            run = self._runs.get(key, id)
            if run is not None and run.state in BEGUN:
                self._runs.send(context, key, id, RESUME_RUN)

    @_for_pinned_runs
    @change(runs=RUN_KEYS)
    def move_runs(self, context: Context, runs: Sequence[RunKey]) -> None:
        """Try the current code on the given runs, if they are open and started on other code."""
        versions = self._runs.versions
        for key, id in runs:
            run = self._runs.get(key, id)
            if run is None or run.state not in BEGUN:
                continue
            row = versions.of(run)
            if row.version != self._hosts.version and not row.is_moving:
                versions.change(context, run, row._replace(is_moving=True, misfit=""))
                self._runs.send(context, key, id, RESUME_RUN, MOVE)

    @_for_pinned_runs
    @query(runs=RUN_KEYS)
    def run_versions(
        self, runs: Sequence[RunKey]
    ) -> list[tuple[Plain[RunRecord], Plain[RunVersion]] | None]:
        """Return each run's `RunRecord` and `RunVersion`, or None for a missing run."""
        found = (self._runs.get(key, id) for key, id in runs)
        versions = self._runs.versions
        return [
            run and (self._for_programs(run, b""), plain_row(versions.of(run))) for run in found
        ]

    @_for_pinned_runs
    @query(version=POSITIVE)
    def deployment_of(self, version: int) -> dict[str, object]:
        """Return all deployment fields for a version that runs are using."""
        deployment = self._hosts.deployment_of(version)
        if deployment is None:
            raise UnknownObject(f"the actors {self.name!r} have no version {version} any more")
        return {**deployment, "version": version, "id": self._hosts.group_id}

    def _versions_summary(self, latest_paused: list[Plain[RunRecord]]) -> VersionsSummary:
        summary: VersionsSummary = {}
        if uses := self._runs.versions.uses():
            summary["versions"] = {version: plain_row(use) for version, use in uses.items()}
        for paused in map(parser_of(RunRecord), latest_paused):
            summary["is_paused_pinned"] = self._runs.versions.of(paused).is_pinned
            current: Any = self._hosts.deployment
            if modules := current.get("unshared_models", {}).get(current.get("fingerprint")):
                summary["unshared_models"] = list(modules)
        return summary

    @since(Feature.SOURCE)
    @query(digests=list_of(TEXT))
    def missing_pieces(self, digests: list[str]) -> list[str]:
        """Return the digests whose pieces are missing from the store."""
        return [digest for digest in digests if digest not in self._tables.source_uses]

    @since(Feature.SOURCE)
    @query(digests=list_of(TEXT))
    def pieces(self, digests: list[str]) -> list[Plain[Piece]]:
        """Return the `Piece` for each digest in order, stopping at `LOAD_BYTES`."""
        pieces, _, _ = take(map(self._piece, digests), _size_of, LOAD_BYTES)
        return plain(pieces)

    def _piece(self, digest: str) -> Piece:
        piece = self._tables.source_pieces.get(digest)
        if piece is None:
            raise UnknownObject(
                f"the actors {self.name!r} no longer have the files of this version"
            )
        return piece


def _size_of(piece: Piece) -> int:
    return len(piece.children) + len(piece.data)
