"""The overview card that shows how current an embedded island's archive is."""

from datetime import timedelta
from typing import TYPE_CHECKING

import paxos_ray
from paxos_ray.cli.commands.run_output import duration
from paxos_ray.cli.ui import texts
from paxos_ray.cli.ui.incidents import Safety

if TYPE_CHECKING:
    from paxos_ray import ArchiveStatus

_STALE_S = 60.0


def archive_age(archive: ArchiveStatus | None, lacks_program: bool) -> Safety:
    """Describe how many recent writes would be lost with the island's disk."""
    if lacks_program:  # commands open the directory without its archive
        text = "The archive's age is available only while a program is running the island."
        return Safety("unknown", "Not known", text)
    if archive is None:
        text = "Pass `archive=` to `embed` to keep a continuous backup on another disk or in S3."
        return Safety("unknown", "No archive", text)
    url = texts.plain(paxos_ray.redact_url(archive.url))
    problem = archive.problem and f"Archiving to `{url}` is delayed: {texts.plain(archive.problem)}"
    if archive.position is None or archive.lag_s is None:
        text = f"The first upload to `{url}` has not finished."
        return Safety("exposed", "Not archived yet", problem or text)
    if archive.lag_s:
        title = f"{duration(timedelta(seconds=archive.lag_s))} behind"
        text = f"Older writes are archived in `{url}`."
    else:
        title = "Up to date"
        text = f"All writes are archived in `{url}`."
    is_exposed = problem or archive.lag_s >= _STALE_S
    return Safety("exposed" if is_exposed else "safe", title, problem or text)
