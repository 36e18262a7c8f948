"""The commands that launch, scale, limit, upgrade, show and shut down an island."""

import signal
import time
import warnings
from dataclasses import replace
from threading import Event
from typing import TYPE_CHECKING, Annotated, Any

import typer

import paxos_ray
from paxos_ray.cli import cluster, folders, secret
from paxos_ray.cli.commands.launch_options import ArchiveOptions, Create, LaunchOptions, parse_size
from paxos_ray.cli.commands.targets import ClusterTarget, IslandTarget
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import (
    TIMEOUT_S,
    Address,
    ClusterAddress,
    IslandName,
    Json,
    Timeout,
    Yes,
    integer,
    storage_directory,
)
from paxos_ray.cli.output import advice
from paxos_ray.cli.output.render import (
    can_ask,
    cell,
    confirm,
    fields_json,
    print_json,
    print_line,
    print_prose,
    print_table,
    say,
    table,
)
from paxos_ray.cli.output.status_table import SIZE_FIELDS, show_status, state_size, status_json
from paxos_ray.cli.signals import wait_interruptibly
from paxos_ray.wire.addresses import is_gateway

if TYPE_CHECKING:
    from paxos_ray import Island, IslandStatus

_STATUS_TIMEOUT_S = 10.0
_HOST_CHECK_TIMEOUT_S = 5.0
_POLL_INTERVAL_S = 0.1

_SAFE_POLL_INTERVAL_S = 1.0
_MIN_STATUS_TIMEOUT_S = 5.0  # so that the last attempt still returns a reason


def _population(metavar: str, help: str) -> Any:
    """Define an argument for a citizen count."""
    return typer.Argument(metavar=metavar, min=1, parser=integer(1), help=help)


def launch(
    name: IslandName,
    storage: Annotated[
        str | None,
        storage_directory(
            "Store the island in this directory on its nodes' disks. If it is already stored "
            "there, it resumes from that state with the newly specified number of citizens."
        ),
    ] = None,
    get_if_exists: Annotated[
        bool,
        typer.Option(
            "--get-if-exists", help="If the island is already running, show it and exit with 0."
        ),
    ] = False,
    create: Create = None,
    *,
    options: LaunchOptions,
    archiving: ArchiveOptions,
) -> None:
    """Launch an island.

    On an existing Ray cluster (see --address), the island keeps running after this command exits.
    If there is no cluster, or with --address local, the command starts one. The island then runs
    until Ctrl-C, and other commands on this machine can use it.
    """
    arguments = options.arguments() | archiving.arguments()
    arguments |= {"storage": storage, "get_if_exists": get_if_exists, "create": create}
    run(name, options.citizens, arguments, options.address, options.as_json)


def run(
    name: str, citizens: int, arguments: dict[str, Any], address: str | None, as_json: bool
) -> None:
    """Launch an island, passing `arguments` to `paxos_ray.launch`, and show its status.

    If no cluster is running, starts one and blocks until the user stops it.
    """
    if not name or "/" in name:
        raise CommandError(
            f"an island name must not be empty or contain a slash: {name!r}", Exit.REFUSED
        )
    folders.refuse(
        address,
        "this command starts an island on Ray, so --address must be a cluster. Pass the "
        "directory with --storage",
        code=Exit.USAGE,
    )
    is_embedded = not cluster.is_available(address)
    with cluster.running_or_new(address) as ray_cluster:
        with warnings.catch_warnings(record=True) as warned:
            for category in (
                paxos_ray.FewCitizens,
                paxos_ray.SharedDisk,
                paxos_ray.SharedNodes,
                paxos_ray.NotStored,
                paxos_ray.TimersPending,
            ):
                warnings.simplefilter("always", category)
            with advice.on_timeout(lambda: advice.launching(name, address)):
                island = paxos_ray.launch(name, citizens, secret=secret.current(), **arguments)
        for warning in dict.fromkeys(str(caught.message) for caught in warned):
            say(f"paxos-ray: {warning}", style="yellow")
        launched = _status_after_launch(island)
        _show(launched, as_json)
        if is_embedded:
            _run_until_interrupted(launched, ray_cluster.address)
            return
    end = advice.quoted_command("shutdown", name, address=address)
    say(
        f"The island {name} is running on the Ray cluster at {ray_cluster.address}. {end} stops it."
    )


def _status_after_launch(island: paxos_ray.Island) -> IslandStatus:
    """Return the status once all hosts listed as running respond, or after a few seconds.

    After a restart, the state still lists the previous launch's hosts until the coordinator detects
    that they are gone. They would appear to be running, and the island would appear healthy.
    """
    end = time.monotonic() + _HOST_CHECK_TIMEOUT_S
    while True:
        current = island.status()
        running = [host for group in current.actors for host in group.hosts if host.pid is not None]
        have_answered = all(host.activity is not None for host in running)
        if have_answered or current.held or time.monotonic() >= end:
            return current
        time.sleep(_POLL_INTERVAL_S)


def scale(
    target: ClusterTarget,
    citizens: Annotated[int, _population("CITIZENS", "The new number of citizens.")],
    timeout: Timeout = 120.0,
) -> None:
    """Scale an island to a given number of citizens.

    Waits until the island reaches that size. Also turns off `autoscale`.
    """
    with target.on_ray("scale") as island:
        with advice.if_unfinished(lambda: advice.scaling(island, citizens, target.address)):
            island.scale(citizens, timeout_s=timeout)
        scaled = island.status()
    _show(scaled, target.as_json)


def autoscale(
    target: ClusterTarget,
    minimum: Annotated[int, _population("MINIMUM", "The minimum number of citizens.")],
    maximum: Annotated[int, _population("MAXIMUM", "The maximum number of citizens.")],
    reads_per_citizen: Annotated[
        float,
        typer.Option(
            "--reads-per-citizen",
            min=0.001,
            metavar="RATE",
            help="The target number of session and eventual reads per second for each citizen.",
        ),
    ],
) -> None:
    """Scale an island automatically based on its read rate.

    Use `scale` to turn autoscaling off.
    """
    with target.on_ray("autoscale") as island:
        rules = paxos_ray.Autoscale(minimum, maximum, reads_per_citizen)
        island.autoscale(rules, timeout_s=target.timeout)
        current = island.status()
    _show(current, target.as_json)


def renew(
    target: ClusterTarget,
    timeout: Timeout = 600.0,
    keep_level: Annotated[
        bool,
        typer.Option(
            "--keep-level",
            help="Keep the current feature level until `paxos-ray raise-level`, so that you can "
            "still roll back.",
        ),
    ] = False,
    stop: Annotated[
        bool,
        typer.Option("--stop", help="Stop a renewal from replacing more citizens."),
    ] = False,
) -> None:
    """Replace all of an island's citizens and hosts, one at a time.

    The replacements run the version of paxos_ray that is currently installed on their nodes, so use
    this command to upgrade an island after installing a new release. --timeout is extended while
    hosts wait for their running turns. After Ctrl-C or a timeout, the island continues to replace
    its citizens until you use --stop. Ctrl-C also keeps the feature level until a renewal
    completes, so that you can still roll back.
    """
    if stop and keep_level:
        raise CommandError("--stop cannot be combined with --keep-level", Exit.USAGE)
    with target.on_ray("renew") as island:
        with advice.if_renewal_unfinished(island, target.address, keep_level):
            if not stop:  # show progress even in a CI log
                island.renew(timeout_s=timeout, progress=True, keep_level=keep_level)
            elif island.stop_renewal(timeout_s=timeout):
                say(f"The renewal of the island {target.name} is stopped.")
            else:
                say(f"The island {target.name} is not replacing citizens.")
        renewed = island.status()
    _show(renewed, target.as_json)


def raise_level(target: IslandTarget) -> None:
    """Commit to an upgrade that was made with renew --keep-level.

    Raises the island's feature level, which enables the new release's features. This also works
    after an interrupted renewal. It cannot be undone: afterward, the only way back to the earlier
    release is to restore a backup.
    """
    with target.attached() as island:
        folders.require_program(target.name, "raising the level")
        level = island.raise_level(timeout_s=target.timeout)
    target.report(f"The island {target.name} uses feature level {level}.", level=level)


def status(
    name: Annotated[
        str | None,
        typer.Argument(
            metavar="ISLAND", help="The name of the island. Omit it to list all islands."
        ),
    ] = None,
    address: Address = None,
    timeout: Timeout = TIMEOUT_S,
    digests: Annotated[
        bool, typer.Option("--digests", help="Also show a hash of each citizen's state.")
    ] = False,
    as_json: Json = False,
    wait_safe: Annotated[
        bool,
        typer.Option(
            "--wait-safe",
            help="First wait, up to --timeout, until the island can lose any one node. Run this "
            "before you drain each node.",
        ),
    ] = False,
) -> None:
    """Show an island's health and recent events, or list all islands."""
    if wait_safe:
        if name is None:
            raise CommandError("--wait-safe needs the name of an island", Exit.USAGE)
        folders.require_cluster(address, "--wait-safe", name)
    if name is None:
        with cluster.running(address) as ray_cluster:
            names = folders.islands()
        if as_json:
            print_json({"islands": names})
        elif names:
            for each in names:
                print_line(each)
        elif folders.is_folder(address):
            say(f"There is no island in {ray_cluster.address}.")
        else:
            say(f"There is no island on the Ray cluster at {ray_cluster.address}.")
        return
    with cluster.running(address):
        island = secret.attach(name)
        if wait_safe:
            found = wait_until_safe(island, timeout, digests)
        else:
            found = island.status(digests=digests, timeout_s=timeout)
        if not folders.is_folder(address):
            found = _with_needed_upgrade(island, found)
        is_on_ray = not (folders.is_folder(address) or is_gateway(address))
        remark = advice.kept_level(found, address) if found.keeps_level and is_on_ray else ""
    _show(found, as_json)
    if remark and not as_json:
        print_prose(remark)


def _with_needed_upgrade(island: paxos_ray.Island, current: IslandStatus) -> IslandStatus:
    """Add an alarm to the status if any citizens are too old for this release.

    Their coordinator predates this release, so it cannot report the problem itself.
    """
    from paxos_ray.island.viewer import Viewer  # slow to import

    try:
        Viewer(island).check_releases([each.id for each in current.citizens if each.alive])
    except paxos_ray.UpgradeNeeded as refusal:
        kinds = "upgrade_needed", *current.alarm_kinds
        current = replace(current, alarms=(str(refusal), *current.alarms), alarm_kinds=kinds)
        if current.health == "healthy":
            reason = "It needs an upgrade before programs of this release can use it."
            return replace(current, health="degraded", health_reason=reason)
    return current


def shutdown(
    name: IslandName,
    yes: Yes = False,
    archive: Annotated[
        bool,
        typer.Option(
            "--archive/--no-archive",
            help="Write the rest of the log to the archive first, if the island has one.",
        ),
    ] = True,
    address: ClusterAddress = None,
    timeout: Timeout = TIMEOUT_S,
) -> None:
    """Shut down an island. Its state is lost unless it is stored.

    Asks for confirmation when run in a terminal. A script must pass --yes if state would be lost.
    A stored island remains on its nodes' disks: use `paxos-ray launch` to restart it or
    `paxos-ray storage erase` to delete it.
    """
    folders.refuse(address, "to shut down an embedded island, stop its program. Its files are kept")
    with cluster.running(address) as ray_cluster:
        island = secret.attach(name)
        remains, is_kept = _remaining_state(island, archive)
        if not yes and can_ask():
            question = f"Shut down the island {name} on the Ray cluster at {ray_cluster.address}?"
            confirm(f"{question} {remains or 'Its state will be lost.'}")
        elif not yes and not is_kept:
            raise CommandError(
                f"the island {name} keeps running, because a shutdown could lose its state: to "
                "shut it down anyway, pass --yes",
                Exit.REFUSED,
            )
        island.shutdown(timeout, archive=archive)
    say(f"The island {name} has shut down. {remains}".strip())


def _remaining_state(island: paxos_ray.Island, archive: bool) -> tuple[str, bool]:
    """Return where the state remains after shutdown, or `""`, and whether all of it is sure to."""
    try:
        status = island.status(timeout_s=_STATUS_TIMEOUT_S)
    except paxos_ray.TimedOut:
        return "If it is stored, its files are kept.", False
    is_archived = archive and status.archive is not None
    return _where_stored(status), status.storage is not None or is_archived


def _where_stored(status: IslandStatus) -> str:
    """Describe where the island is stored or archived, or return `""` if it is neither."""
    if status.storage is not None:
        archive = () if status.archive is None else ("--archive", status.archive.url)
        restart = advice.quoted_command(
            "launch", status.name, "--storage", status.storage, *archive
        )
        return f"It stays stored in {status.storage} on its nodes: {restart} starts it again."
    if status.archive is not None:
        url = paxos_ray.redact_url(status.archive.url)
        restart = advice.quoted_command("restore", status.name, url, "--archive", url)
        return f"It stays in the archive {url}: {restart} launches it again."
    return ""


def _show(current: IslandStatus, as_json: bool) -> None:
    if as_json:
        print_json(status_json(current))
    else:
        show_status(current)


def _run_until_interrupted(launched: IslandStatus, address: str) -> None:
    """Tell the user how to reach the island, then wait for Ctrl-C or SIGTERM."""
    ended, name = Event(), launched.name
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda _number, _frame: ended.set())
    alone = len(cluster.local_clusters()) < 2
    status_command = advice.quoted_command("status", name, address=None if alone else address)
    say(
        f"The island {name} is running on a new Ray cluster at {address}. Ctrl-C "
        f"stops both. Until then, use the island from another terminal: {status_command}"
    )
    wait_interruptibly(ended.wait)
    say(f"Shutting down the island {name}. {_where_stored(launched)}".strip())


def wait_until_safe(island: Island, timeout_s: float, digests: bool) -> IslandStatus:
    """Return the first safe status, printing each new reason to wait. Raises `CommandError`.

    Safe means that the island can lose any one node. Health does not show this: a healthy island
    can have two of three voters on one node, and a degraded one may only have an alarm about its
    actors.
    """
    deadline, last_reason = time.monotonic() + timeout_s, None
    while True:
        left_s = max(deadline - time.monotonic(), _MIN_STATUS_TIMEOUT_S)
        status = island.status(digests=digests, timeout_s=left_s)
        reason = _why_unsafe(status)
        if reason is None:
            return status
        left_s = deadline - time.monotonic()
        if left_s <= 0:
            message = f"after {timeout_s:g} s, it is still not safe to remove a node: {reason}"
            raise CommandError(message, Exit.TIMEOUT)
        if reason != last_reason:
            say(f"Waiting: {reason}")
        last_reason = reason
        time.sleep(min(_SAFE_POLL_INTERVAL_S, left_s))


def _why_unsafe(status: IslandStatus) -> str | None:
    if status.health == "down" or "head_unreachable" in status.alarm_kinds:
        return status.health_reason
    if status.underway:
        return "; ".join(status.underway)
    if not status.shaped:
        return "the island is not at its target size"
    for node in status.nodes:
        if (node.citizens or node.coordinator) and (node.draining or not node.alive):
            return f"the node at {node.address} is leaving, and the island has not moved off it yet"
        if node.vital:
            return (
                f"losing the node at {node.address} would stop writes. The island needs at least "
                "three voters on different nodes, and spreads them when nodes are available"
            )
    return None


def quota(
    target: IslandTarget,
    size: Annotated[
        str | None,
        typer.Argument(
            metavar="SIZE", help="The new quota, such as 500MB or 2GiB, or `none` to remove it."
        ),
    ] = None,
) -> None:
    """Show the quota and the largest objects, or set the quota.

    While the state is at its quota, calls that would grow it are rejected. Reads and deletions
    still work.
    """
    if size is not None:
        limit = None if size.lower() == "none" else parse_size(size)
        with target.attached() as island:
            island.set_quota(limit, timeout_s=target.timeout)
        has = "no quota" if limit is None else f"a quota of {limit:,} bytes"
        target.report(f"The island {target.name} has {has} now.", quota_bytes=limit)
        return
    with target.attached() as island:
        status = island.status(timeout_s=target.timeout)
    if target.as_json:
        target.print_json(**fields_json(status, *SIZE_FIELDS))
        return
    rows = table("object", "bytes", right=[1])
    for each, size_bytes in status.object_bytes.items():
        rows.add_row(cell(each), cell(f"{size_bytes:,}"))
    print_table(target.name, rows, [state_size(status)])
