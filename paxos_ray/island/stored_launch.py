"""Derives a stored island's next startup settings from its files, on Ray or embedded."""

import uuid
from dataclasses import replace
from typing import NamedTuple

from paxos_ray.citizen.persistence import PROOF
from paxos_ray.island.archives.history import (
    LAUNCH_NUMBER_DIGITS,
    end_of,
    history_after,
    launch_number,
)
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.machines.values.checks import flag
from paxos_ray.storage.file import decode_options
from paxos_ray.storage.inventory import RestartPlan
from paxos_ray.storage.paths import is_same
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import InvalidArgument, StorageError, WrongSecret
from paxos_ray.wire.settings import LaunchHistory, Settings, TargetSize
from paxos_ray.wire.signing import Credentials
from paxos_ray.wire.urls import redact_url


class Omitted(NamedTuple):
    """Which of the options that an island remembers were left out of a start."""

    archive: bool
    encrypt_to: bool
    keep: bool

    def filled_from(self, last: Settings, settings: Settings) -> Settings:
        """Return `settings` with an omitted `encrypt_to` or `keep` taken from `last`."""
        if self.encrypt_to:
            settings = replace(settings, encrypt_to=last.encrypt_to, naming_key=last.naming_key)
        return replace(settings, keep_s=last.keep_s) if self.keep else settings


def with_remembered(settings: Settings, omitted: Omitted, plan: RestartPlan) -> Settings:
    """Complete a restart's settings from the last start.

    Raises `StorageError` if the island has an archive that the caller omitted. It is not filled in,
    because a copy of the files would then write to the original's archive.
    """
    if (options := latest_options(plan)) is None:
        return settings
    last = options[0]
    archive = last.paused_archive if last.archive is None else redact_url(last.archive)
    if archive is not None and omitted.archive:
        raise StorageError(
            str(settings.storage),
            f"island {settings.island!r} has the archive {archive}, which would miss this start's "
            "writes: pass it as archive (--archive). To start without it, pass archive=False "
            "(--no-archive)",
        )
    paused_archive = archive if settings.archive is None else None
    return omitted.filled_from(last, replace(settings, paused_archive=paused_archive))


def parse_create(create: bool, settings: Settings, from_backup: object) -> bool:
    """Validate the `create` argument of `launch` and `embed`. Raises `InvalidArgument`."""
    if flag("create", create):
        return True
    if settings.storage is None:
        raise InvalidArgument(
            "create=False (--no-create) only restarts a stored island: pass storage (--storage)"
        )
    if from_backup is not None:
        raise InvalidArgument(
            "from_backup creates a new island, which create=False forbids: pass only one of them"
        )
    return False


def log_creation(settings: Settings) -> None:
    """Log that a stored island starts empty. This is not a warning: every first start does."""
    log.info("creating a new, empty island %r in %s", settings.island, settings.storage)


def latest_options(plan: RestartPlan) -> tuple[Settings, TargetSize] | None:
    """Return the last launch's settings and target size, or None if no copy is intact."""
    options = filter(None, (decode_options(file.about) for file in plan.returning))
    return max(options, key=lambda pair: (pair[0].launch, pair[1]), default=None)


def history_of(plan: RestartPlan) -> LaunchHistory:
    """Return the launch history of these files."""
    options = latest_options(plan)
    return () if options is None else history_after(options[0], plan)


def for_next_launch(settings: Settings, plan: RestartPlan | None) -> Settings:
    """Add the launch ID, Python version and archive directory to a stored island's settings.

    `plan` is None on the first launch. Raises `StorageError` if the archive cannot be read.
    """
    options = None if plan is None else latest_options(plan)
    if options is not None:
        _warn_of_moved_archive(options[0], settings)
        _warn_of_missing_launch(options[0], settings)
    last_launch = "" if options is None else options[0].launch
    number = launch_number(last_launch) + 1
    launch = f"{number:0{LAUNCH_NUMBER_DIGITS}}{uuid.uuid4().hex[:8]}"
    if options is not None and options[0].encrypt_to == settings.encrypt_to:
        settings = replace(settings, naming_key=options[0].naming_key)  # continues the span
    history = () if plan is None else history_of(plan)
    if plan is not None:  # the files of citizens on an earlier release do not have the level
        stored = filter(None, (decode_options(file.about) for file in plan.returning))
        kept_level = max((each.kept_level for each, _ in stored), default=0)
        settings = replace(settings, kept_level=kept_level)
    archive_folder = None
    # An island with too few files is recovered, which gives it a new cluster ID and a new
    # directory.
    if plan is not None and plan.enough and settings.archive is not None:
        reach = end_of(last_launch, history, plan)
        from paxos_ray.storage.archives.writer import folder_to_continue, next_number

        if options is None or options[0].python in ("", PYTHON):
            folder = folder_to_continue(settings.archive, plan.republic, last_launch, reach)
        else:  # no Python could replay a log that mixes the calls of two
            from paxos_ray.storage.archives.layout import folders

            folder = next_number(folders(settings.archive))
        archive_folder = folder, plan.republic
    return replace(
        settings, launch=launch, python=PYTHON, archive_folder=archive_folder, history=history
    )


def _warn_of_moved_archive(last: Settings, settings: Settings) -> None:
    """Log a warning if the last start had a different archive."""
    if last.archive and settings.archive and not is_same(last.archive, settings.archive):
        log.warning(
            "island %r now archives to %r, but its last start used %r, which receives no more "
            "writes. If this is a mistake, restart with the previous archive",
            settings.island,
            redact_url(settings.archive),
            redact_url(last.archive),
        )


def _warn_of_missing_launch(last: Settings, settings: Settings) -> None:
    """Log a warning if the last start's archive has the same location but is not the same one."""
    url = settings.archive
    if url is None or last.archive is None or not is_same(last.archive, url):
        return
    from paxos_ray.storage.archives.layout import folders
    from paxos_ray.storage.archives.writer import last_launch_in

    launches = (last_launch_in(folder) for folder in reversed(folders(url)))
    archived = next((launch for launch in launches if launch is not None), None)
    if archived is None or archived < last.launch:
        finding = "it is now empty" if archived is None else "nothing from that start is there"
        log.warning(
            "island %r archived to %r at its last start, but %s. If the archive is on another "
            "disk, check that it is mounted now and was mounted then. Otherwise, a separate "
            "archive grows under the mount point. The island continues in this location",
            settings.island,
            redact_url(url),
            finding,
        )


def check_secret(plan: RestartPlan | None, credentials: Credentials) -> None:
    """Raise `NotAdmitted` unless the island was stored with these credentials."""
    for file in () if plan is None else plan.returning:
        if credentials.secret and not file.proof:
            raise WrongSecret("the island was stored without a secret: pass none")
        if file.proof and not credentials.secret:
            raise WrongSecret(
                "this island has a secret: pass it as secret=, or set PAXOS_RAY_SECRET; on the "
                "command line, `paxos-ray --secret-file FILE …`"
            )
        credentials.under(file.republic).verify(PROOF, file.proof)
