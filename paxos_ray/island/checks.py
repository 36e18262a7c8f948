"""Validation for `launch`, `scale`, `autoscale` and `renew`, and launch warnings."""

import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from paxos_ray.client import feature_level
from paxos_ray.client.client import Client
from paxos_ray.coordinator.membership import disks, placement
from paxos_ray.coordinator.membership.nodes import check_size, fitting_nodes
from paxos_ray.coordinator.membership.placement import Needs
from paxos_ray.coordinator.membership.stored_files import run_on_nodes
from paxos_ray.core.government import Government
from paxos_ray.island.control import Control, with_grace
from paxos_ray.island.ray_cluster import TaskFailed, start
from paxos_ray.machines.level import OLDEST_SERVED
from paxos_ray.machines.values.checks import native
from paxos_ray.retry import Deadline
from paxos_ray.storage.disk_space import CONTAINER, IN_CONTAINER, MEMORY, is_shared
from paxos_ray.storage.file import SUFFIX
from paxos_ray.storage.inventory import NodeDirectory
from paxos_ray.storage.locations import make_directory
from paxos_ray.transport.older_releases import citizens_of, refuse_older_citizens
from paxos_ray.wire.errors import (
    CannotRecord,
    FewCitizens,
    InvalidArgument,
    NotEnoughCitizens,
    NotStored,
    SharedDisk,
    SharedNodes,
    StorageError,
    TimedOut,
    UpgradeNeeded,
    warn_caller,
)
from paxos_ray.wire.events import counted
from paxos_ray.wire.reports import Node
from paxos_ray.wire.settings import Autoscale, Settings, TargetSize

_SURVEY_S = 1.0  # time for the citizens to report their file sizes
_TEST_TIMEOUT_S = 60.0  # per node


def check_cluster(settings: Settings, target: TargetSize) -> None:
    """Raise an error if the requested island does not fit on the cluster.

    Warns the caller of `launch` if losing one citizen or node could stop writes.
    """
    check_size(target.citizens, settings)
    if target.autoscale is not None:
        check_autoscale(target.autoscale, settings, target.citizens)
    if (record := settings.record) is not None:
        for address, reason in failing_nodes(_try, record, settings):
            raise CannotRecord(f"{record} cannot be written on the node at {address}: {reason}")
    nodes = fitting_nodes(Needs.of_citizen(settings))
    voters = placement.at_launch(nodes, settings.seats(target.citizens))
    if target.citizens < 3:
        count = "one citizen" if target.citizens == 1 else "two citizens"
        text = (
            f"an island of {count}: one death can lose data or stop writes; launch at least three"
        )
        warn_caller(FewCitizens(text))
    elif (len(nodes) > 1 or settings.label_selector) and not placement.survives_node_loss(voters):
        warn_caller(SharedNodes(_describe_sharing(voters, nodes)))


def check_releases(client: Client, deadline: Deadline) -> None:
    """Raise `UpgradeNeeded` if a citizen is too old to run alongside this release.

    Also raises if the client was closed for that reason. On an island without a majority, the check
    may be inconclusive, in which case it passes.
    """
    if client.level >= OLDEST_SERVED:  # at this level, no citizen can be too old
        return
    citizens = citizens_of(client.link)
    answers = refuse_older_citizens(client.island, citizens)
    # A client closed this way can still reach the coordinator, so a renewal would not fail until it
    # got to the hosts.
    if isinstance(client.closed_by, UpgradeNeeded):
        raise UpgradeNeeded(
            f"island {client.island!r} was too old when this program first used it, so nothing was "
            "changed: attach to it again"
        ) from client.closed_by
    if len(answers) < len(citizens) or not citizens:
        with suppress(TimedOut):  # the island's feature level covers silent citizens
            feature_level.require(client, OLDEST_SERVED, deadline.left_s())


def _describe_sharing(voters: Sequence[str], nodes: Sequence[Node]) -> str:
    """Build the warning that voters share nodes.

    `voters` lists each voter's node, and `nodes` lists the eligible nodes.
    """
    used = len(set(voters))
    text = (
        f"only {counted(used, 'node')} can hold the {len(voters)} citizens that vote, so the loss "
        "of one node can stop writes; use at least three nodes"
    )
    if used < len(nodes):
        text += ". Spot nodes get no majority, unless label_selector chooses only them"
    return text


def check_shrinking(name: str, citizens: int, seats: int, settings: Settings) -> None:
    """Raise `NotEnoughCitizens` if an island with `seats` voters cannot shrink to `citizens`."""
    if citizens < min(settings.parliament_floor, seats):
        raise NotEnoughCitizens(
            f"island {name!r} cannot shrink to {citizens} citizens: it has {seats} voters, and "
            f"always keeps at least {settings.parliament_floor}. To allow fewer, pass "
            "parliament_floor=1 to `launch` when you create the island"
        )


def check_leaving(
    leaving: Sequence[str], government: Government | None, surplus: int
) -> tuple[str, ...]:
    """Validate the IDs of the citizens to remove first and return them as strings.

    `surplus` is the number of citizens to remove. Raises `InvalidArgument` if there are more IDs
    than that, or if an ID is duplicated or is not in `government`.
    """
    known = () if government is None else government.citizens
    ids = () if isinstance(leaving, str) else tuple(native(id) for id in leaving)
    unknown = [id for id in ids if id not in known]
    if isinstance(leaving, str) or unknown or len(set(ids)) < len(ids):
        listed = ", ".join(known) or "none"
        raise InvalidArgument(
            f"leaving must be a list of distinct citizen IDs, not {leaving!r}; the citizens are: "
            f"{listed}"
        )
    if len(ids) > surplus:
        raise InvalidArgument(
            f"leaving has {len(ids)} IDs, but the island would shrink by {max(0, surplus)} citizens"
        )
    return ids


def check_only_voter(leaving: Sequence[str], government: Government | None, citizens: int) -> None:
    """Raise `NotEnoughCitizens` if the only voter is leaving and too few remain to replace it."""
    voters = () if government is None else government.parliament
    if citizens < 3 and len(voters) == 1 and voters[0] in leaving:
        raise NotEnoughCitizens(
            f"{voters[0]} is the only voter, which cannot be replaced: scale the island to three "
            "citizens first"
        )


def check_disks(control: Control, settings: Settings, citizens: int, deadline: Deadline) -> None:
    """Raise `ClusterTooSmall` if there is not enough disk space to grow a stored island.

    The time spent on this check is added to `deadline`.
    """
    if settings.storage is not None:
        began = time.monotonic()
        disks.check_disks(control.survey(with_grace(deadline), False, _SURVEY_S), citizens)
        deadline.postpone(time.monotonic() - began)


def check_autoscale(autoscale: object, settings: Settings, citizens: int | None = None) -> None:
    """Validate an autoscaling policy.

    Raises `InvalidArgument` if `autoscale` is not an `Autoscale` or `citizens` is out of its
    bounds, and `ClusterTooSmall` if its maximum does not fit on the cluster.
    """
    if not isinstance(autoscale, Autoscale):
        raise InvalidArgument(f"autoscale must be an Autoscale, not {autoscale!r}")
    if citizens is not None and citizens != autoscale.bounded(citizens):
        raise InvalidArgument(
            f"citizens={citizens} is outside the bounds of autoscale ({autoscale})"
        )
    check_size(autoscale.maximum, settings)


def nodes_have_islands(root: Path) -> bool:
    """Return whether any node stores islands in `root`."""
    return any(run_on_nodes(_has_islands, root).values())


def _has_islands(root: Path) -> bool:
    """Return whether `root` contains islands. Other releases run this task by name."""
    return any(root.glob(f"*/*{SUFFIX}"))


def check_storage_directories(
    directories: Mapping[Node, NodeDirectory], settings: Settings, shared: bool
) -> None:
    """Check that the nodes' storage directories are durable enough.

    Raises `StorageError` if a directory is less durable than the settings promise, or if most nodes
    depend on one file server and `shared` is false. Warns if the files would be deleted along with
    a container, or if losing one disk could lose the island.
    """
    storage = str(settings.storage)
    needs = Needs.of_citizen(settings)
    usable = {node: directory for node, directory in directories.items() if needs.fits(node)}
    for node, directory in usable.items():
        if settings.storage_sync and directory.kind in MEMORY:
            raise StorageError(
                storage,
                f"on the node at {node.address} this is in memory ({directory.kind}): use a "
                "directory on a disk, or storage_sync=False if the island only needs to outlive "
                "its processes",
            )
    sources = Counter(
        directory.source for directory in usable.values() if is_shared(directory.kind)
    )
    source, sharing = sources.most_common(1)[0] if sources else ("", 0)
    if sharing > 1 and not shared:
        nodes = "all nodes" if sharing == len(usable) else f"{sharing} of {len(usable)} nodes"
        text = (
            f"{nodes} share this filesystem ({source}), so losing it can lose the island: use the "
            "nodes' local disks, or storage_shared=True"
        )
        if 2 * sharing > len(usable):
            raise StorageError(storage, text)
        warn_caller(SharedDisk(f"{storage}: {text}"))
    if len(usable) == 1:
        text = "all citizens store their files on the disk of one node"
        warn_caller(SharedDisk(f"{text}: losing that disk loses the island"))
    in_containers = sorted(
        {node.address for node, directory in usable.items() if directory.kind in CONTAINER}
    )
    if in_containers:
        text = f"{IN_CONTAINER}: {storage} on {', '.join(in_containers)}. Use a volume"
        warn_caller(NotStored(text))


def failing_nodes(
    test: Callable[[str], str | None], place: str, settings: Settings
) -> Iterator[tuple[str, str]]:
    """Run `test(place)` on every node eligible for a citizen with these settings.

    The test returns a failure reason or None. Yields the node address and reason for each failure.
    """
    nodes = fitting_nodes(Needs.of_citizen(settings))
    tasks = {node.address: start(test, place, node_id=node.id, num_cpus=0) for node in nodes}
    for address, task in tasks.items():
        try:
            reason = task.result(_TEST_TIMEOUT_S)
        except (TaskFailed, TimedOut) as error:
            reason = f"the test failed: {error}"
        if reason is not None:
            yield address, reason


def _try(directory: str) -> str | None:
    """Return why this node cannot write to `directory`, or None if it can.

    Other releases run this task by name.
    """
    try:
        make_directory(Path(directory))
        with tempfile.TemporaryFile(dir=directory) as file:
            file.write(b"test")  # an empty file fits on a full disk
    except OSError as error:
        return error.strerror or type(error).__name__
    return None
