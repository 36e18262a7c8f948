"""Validates the archive and restore options of `launch` and `embed`."""

from datetime import UTC, datetime, timedelta
from typing import Literal

from paxos_ray.core.position import Position
from paxos_ray.machines.values.checks import flag, native, seconds
from paxos_ray.storage.disk_space import CONTAINER, IN_CONTAINER, filesystem_of
from paxos_ray.storage.locations import (
    url_of,
)
from paxos_ray.storage.paths import PathName, check_lasting, is_url
from paxos_ray.wire.errors import (
    InvalidArgument,
    NotStored,
    ShortRetention,
    warn_caller,
)
from paxos_ray.wire.settings import KEEP_S

_DAY_S = 86_400

_MAX_CLOCK_SKEW = timedelta(minutes=1)
"""The largest expected difference between the clocks of two nodes."""


def archive_of(archive: PathName | Literal[False] | None) -> str | None:
    """Return the URL or absolute path of the archive to write.

    Warns if the archive would be deleted along with a container. Raises `InvalidArgument`.
    """
    if archive is None or archive is False:
        return None
    url = url_of(archive, "archive").rstrip("/")
    check_lasting(url, "archive")
    if not is_url(url) and filesystem_of(url)[0] in CONTAINER:
        warn_caller(NotStored(f"{IN_CONTAINER}: {url}. Use a volume or a URL"))
    return url


def parse_retention(keep: object, has_archive: bool) -> float:
    """Convert the retention period `keep` to seconds.

    Warns the caller of `launch` if a number may have been meant as days. Raises `InvalidArgument`.
    """
    if keep is None:
        return KEEP_S
    keep_s = seconds("keep", keep)
    if not 60 <= keep_s <= 1e10:
        raise InvalidArgument(
            f"keep must be at least a minute, not {keep!r}: a bare number means seconds, so pass a "
            "timedelta, such as timedelta(days=30)"
        )
    if has_archive and not isinstance(keep, timedelta) and keep_s < _DAY_S:
        text = (
            f"keep={keep_s:g} means seconds, so the archive deletes all history older than "
            f"{keep_s:g} s: pass timedelta(days={keep_s:g}) if you meant days, or else "
            f"timedelta(seconds={keep_s:g})"
        )
        warn_caller(ShortRetention(text))
    return keep_s


def parse_moment(at: object) -> datetime | Position | None:
    """Convert the `at` argument to a time or a position.

    Either may be given as a string. A naive time is treated as local. Raises `InvalidArgument`.
    """
    moment: object = native(at)
    if isinstance(moment, str):
        from paxos_ray.client.times import read_time

        try:
            government, slash, entry = moment.partition("/")
            moment = Position(int(government), int(entry)) if slash else read_time(moment)
        except ValueError:
            moment = None
    if isinstance(moment, datetime):
        moment = moment.astimezone(UTC)
        if moment > datetime.now(UTC) + _MAX_CLOCK_SKEW:
            raise InvalidArgument(f"at must not be in the future: {at!r}")
        return moment
    if isinstance(moment, Position):
        return moment
    if at is None:
        return None
    raise InvalidArgument(
        "at must be a datetime or a Position, or a string such as '2026-01-31 15:00' or '5/17', "
        f"not {at!r}"
    )


def parse_restore_options(
    from_backup: object, at: object, accept_loss: object, hold: object
) -> tuple[datetime | Position | None, bool, bool | None]:
    """Validate and return `at`, `accept_loss` and `hold`. Raises `InvalidArgument`."""
    moment = parse_moment(at)
    if moment is not None and from_backup is None:
        raise InvalidArgument("at needs from_backup, the archive to restore from")
    accepts_loss = flag("accept_loss", accept_loss)
    if accepts_loss and from_backup is None:
        raise InvalidArgument("accept_loss needs from_backup: for a stored island, use recover")
    holds = None if hold is None else flag("hold", hold)
    if holds and from_backup is None:
        raise InvalidArgument("hold needs from_backup: only a restored island can be held")
    return moment, accepts_loss, holds
