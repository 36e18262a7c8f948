"""Detects stored files that are older than their island's archive.

Comparing positions is not enough: an outdated copy advances whenever it is opened, after which its
positions refer to different entries. Instead, the files record each launch that had an archive and
the position they reached in that launch, and the archive's file names identify the launch that
wrote them. The files are current if they got at least as far in the archive's last launch as the
archive did.
"""

from paxos_ray.core.position import Position
from paxos_ray.core.retirement import next_epoch
from paxos_ray.storage.inventory import RestartPlan
from paxos_ray.wire.settings import LaunchHistory, Settings
from paxos_ray.wire.signing import recovery_count, root_of

LAUNCH_NUMBER_DIGITS = 8
"""A launch ID starts with the launch number. The rest is random."""

_MAX_LAUNCHES = 100


def launch_number(launch: str) -> int:
    """Return the number in a launch ID, or 0 for releases that had no launch IDs."""
    return int(launch[:LAUNCH_NUMBER_DIGITS] or 0)


def history_after(last: Settings, plan: RestartPlan) -> LaunchHistory:
    """Return the launch history of these files, including the `last` launch.

    The first item marks where the record starts, and may be a launch without an archive.
    """
    history = last.history
    if history and (last.archive is None or last.launch in dict(history)):
        return history
    reach = max(file.reach for file in plan.returning)
    return (*history, (last.launch, (reach.government, reach.entry)))[-_MAX_LAUNCHES:]


def end_of(launch: str, history: LaunchHistory, plan: RestartPlan) -> Position:
    """Return the last position that these files can share with one of their launches."""
    later_ends = (Position(*end) for id, end in history if id >= launch)
    return next(later_ends, max(file.reach for file in plan.returning))


def has_later_restore(url: str, plan: RestartPlan) -> bool:
    """Return whether the archive holds an island restored after the one in these files.

    Each restore starts an epoch higher than any in the archive. Raises `StorageError`.
    """
    from paxos_ray.storage.archives.layout import files, folders

    later_epoch = next_epoch(file.reach.government for file in plan.returning)
    return any(
        file.position.government >= later_epoch for folder in folders(url) for file in files(folder)
    )


def is_outdated(url: str, history: LaunchHistory, plan: RestartPlan) -> bool:
    """Return whether the archive has entries missing from these files. Raises `StorageError`."""
    from paxos_ray.storage.archives.layout import folders, spans_in
    from paxos_ray.storage.archives.writer import last_launch_in

    own = [folder for folder in folders(url) if root_of(folder.republic) == root_of(plan.republic)]
    for folder in reversed(own):
        if folder.republic != plan.republic:
            return recovery_count(folder.republic) >= recovery_count(plan.republic)
        launch = last_launch_in(folder)
        if launch is not None:  # an interrupted upload can leave an empty directory
            break
    else:
        return False
    ends = dict(history)
    should_be_recorded = any(launch_number(id) <= launch_number(launch) for id in ends)
    if should_be_recorded and launch not in ends:
        return True
    end = end_of(launch, history, plan)
    return any(span.last > end for span in spans_in(folder))
