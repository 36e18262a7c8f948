"""Recognizes files that a server wrote after a copy of its folder was started elsewhere.

Both servers then continue the same span with different entries. The later launch owns the archive.
These checks use only names and descriptions, so they need no private key."""

from collections.abc import Iterable, Sequence

from paxos_ray.storage.archives.layout import LOG, ArchiveFile, states


def first_logs(listed: Iterable[ArchiveFile]) -> list[ArchiveFile]:
    """Return the first log file of each launch."""
    logs = sorted((file for file in listed if file.kind == LOG), reverse=True)
    return list({file.launch: file for file in logs}.values())


def shared_states(listed: Sequence[ArchiveFile]) -> list[ArchiveFile]:
    """Return the states that precede all later launches, oldest first.

    These states are part of the later launches' history.
    """
    starts = first_logs(listed)
    return [
        state
        for state in states(listed)
        if not any(
            start.launch > state.launch and (start.position < state.position or start.at < state.at)
            for start in starts
        )
    ]
