"""Recovery: launches an island again from its surviving citizens after its majority is lost for
good. An island that can continue by itself is left alone.

A recovery can be interrupted at any step and run again, because the steps have this order:

1. Create a marker actor. It prevents a second recovery at the same time, and tells clients to wait:
   the island is not shut down.
2. End the coordinator and its deputy, so that no messages reach the citizens any more.
3. Ask the survivors again and let them retire. After that, what they hold cannot change.
4. Launch the first citizen of the new island, with a new cluster id, from the most advanced state,
   and give it the survivors' large values. Then launch a new coordinator.
5. The coordinator adds more citizens. When there are enough, it ends the retired ones.
"""

from __future__ import annotations

import contextlib
import time
import uuid
from collections.abc import Iterator
from dataclasses import replace

import ray
from ray.exceptions import RayError

from paxos_ray.citizen.recovery import successor_id
from paxos_ray.client.interfaces import CallFailed, ProcessEnded
from paxos_ray.client.live_iterator import seconds_of
from paxos_ray.coordinator.coordinator import create
from paxos_ray.coordinator.membership import placement
from paxos_ray.coordinator.membership.stored_files import list_files
from paxos_ray.coordinator.relaying.members import Member, find, launch
from paxos_ray.core import Entry
from paxos_ray.core.retirement import EPOCH, inherited_entries, next_epoch
from paxos_ray.island import checks
from paxos_ray.island.control import Control
from paxos_ray.island.large_values import pass_values
from paxos_ray.island.recovery_plan import Prospect, best, consider, newest
from paxos_ray.island.state_copy import PATIENCE_S, copy_state
from paxos_ray.island.stored import (
    for_next_launch,
    killed_on_error,
    latest_options,
    start_error,
    started,
)
from paxos_ray.machines.values.checks import Duration, native
from paxos_ray.released_names import keep_names
from paxos_ray.storage.inventory import plan_restart
from paxos_ray.storage.paths import PathName
from paxos_ray.transport.lookup import replaced, root_at
from paxos_ray.transport.ray_calls import as_remote, call_ray, create_named, named, names, unknown
from paxos_ray.transport.registry import connect
from paxos_ray.wire.errors import (
    IslandError,
    RecoveryRefused,
    StorageError,
    TimedOut,
    UnknownIsland,
    error_line,
)
from paxos_ray.wire.reports import Holdings, Identity, InitialState
from paxos_ray.wire.settings import COORDINATOR, DEPUTY, RECOVERY, Settings, TargetSize, namespace
from paxos_ray.wire.signing import Credentials, credentials_of, root_of

STARTING_S = 120.0
"""How long the processes of a stored island may take to start, at least."""

INSTALL_FACTOR = 10
"""The first citizen may take this many times as long to install the snapshot as it took to make."""

_AGAIN_S = 0.02


class _Marker:
    """An actor that does nothing: its name shows that a recovery is under way."""


def prospect(
    name: str,
    *,
    abandon_silent: bool = False,
    secret: str | bytes | None = None,
    storage: PathName | None = None,
    timeout_s: Duration = PATIENCE_S,
) -> Prospect:
    """What `recover` would do with the island `name`: which citizens are left, which are missing,
    and what may be lost. Changes nothing.

    `abandon_silent`, `secret` and `storage` are as for `recover`. Citizens that do not answer
    within `timeout_s` seconds count as silent. Raises `UnknownIsland`, `RayNotInitialised`,
    `NotAdmitted`, `InvalidArgument`, and `StorageError` if `storage` cannot be used."""
    name, limit_s = native(name), seconds_of(timeout_s)
    credentials, directory = credentials_of(name, secret), _directory(name, storage)
    deadline = time.monotonic() + max(limit_s, STARTING_S)
    with _from_files(name, directory, credentials, deadline, stay=False):
        return _survey(name, credentials, abandon_silent, limit_s)[0]


def recover(
    name: str,
    *,
    accept_loss: bool = False,
    abandon_silent: bool = False,
    secret: str | bytes | None = None,
    storage: PathName | None = None,
    timeout_s: Duration = 120.0,
    progress: bool | None = None,
) -> Prospect:
    """Launch the island `name` again from its most advanced survivor, after half of its voters or
    more are lost for good. Return what was done, when there are as many citizens as before.

    The island keeps its name, settings, state, sessions and log time. Clients find it again by
    themselves. Entries that no survivor has are lost, and so are entries after a gap in what the
    survivors have together. `prospect` says beforehand what may be lost.

    - `accept_loss`: recover even if acknowledged entries may be lost, or calls in the stored log
      have other outcomes than before.
    - `abandon_silent`: treat citizens that do not answer as lost, though Ray does not know them to
      be dead. They are killed if that is possible.
    - `secret`: the secret of the island, which it keeps. By default the environment variable
      `PAXOS_RAY_SECRET`, if it is set.
    - `storage`: the directory in which the island is stored. Needed if its processes have ended,
      and too few of its files are left for `launch`. Citizens with a file count as survivors.
    - `timeout_s`: how long to wait, in seconds. Installing a large state may take longer, and is
      not interrupted.
    - `progress`: whether to show progress on stderr, by default if that is a terminal.

    Raises `RecoveryRefused` if something may be lost or citizens are silent, and that was not
    accepted, and always while a majority is alive and answers. Raises `TimedOut`: then call it
    again; if the island is running by then, it continues to grow. Also raises `UnknownIsland`,
    `RayNotInitialised`, `NotAdmitted`, `InvalidArgument`.
    """
    name = native(name)
    credentials = credentials_of(name, secret)
    deadline = time.monotonic() + seconds_of(timeout_s)
    with _from_files(name, _directory(name, storage), credentials, deadline):
        return recover_by(name, credentials, accept_loss, abandon_silent, timeout_s, progress)


def _directory(name: str, storage: PathName | None) -> str | None:
    return checks.directory_of(storage, name, "storage")


@contextlib.contextmanager
def _from_files(
    name: str,
    directory: str | None,
    credentials: Credentials,
    deadline: float,
    stay: bool = True,
) -> Iterator[None]:
    """Start the processes of the citizens that have a file in this directory, if the island has
    none. At the end they are killed, unless they are to `stay` and there was no error."""
    if directory is None or names(name):
        yield
        return
    found = plan_restart(name, list_files(directory)[1])
    if found is None or not found.returning:
        raise UnknownIsland(f"no node has files of island {name!r} in {directory}")
    options = latest_options(found)
    if options is None:
        raise StorageError(directory, "the island's settings are damaged in all its files")
    settings, target = replace(options[0], storage=directory), options[1]
    if stay:
        settings = for_next_launch(settings, found)
    with started(name, found, settings, target, credentials, deadline, stay, recovering=True):
        yield


def recover_by(
    name: str,
    credentials: Credentials,
    accept_loss: bool,
    abandon_silent: bool,
    timeout_s: Duration,
    progress: bool | None,
) -> Prospect:
    """`recover`, with `credentials` instead of a secret."""
    timeout_s = seconds_of(timeout_s)
    deadline = time.monotonic() + timeout_s
    patience_s = min(PATIENCE_S, timeout_s)
    found, statements, silent = _survey(name, credentials, abandon_silent, patience_s)
    credentials = credentials.under(found.republic)
    if found.lives and COORDINATOR not in names(name):
        # An earlier recovery was interrupted just before it launched the coordinator.
        with marker(name):
            _start_coordinator(name, credentials, found.republic, statements)
    else:
        _check(found, accept_loss)
        with marker(name):
            _end_relays(name, credentials, deadline)
            found, statements, silent = _survey(name, credentials, abandon_silent, patience_s)
            try:
                _check(found, accept_loss)
            except RecoveryRefused:  # a citizen has come back
                _start_coordinator(name, credentials, found.republic, statements)
                raise
            members = {member.id: member for member in find(name, credentials)}
            final = _retire(members, statements)
            began = time.monotonic()
            found, inherited, republic = _collect(name, members, final, silent)
            now = time.monotonic()
            launched_by = max(deadline, now + PATIENCE_S + INSTALL_FACTOR * (now - began))
            donor = final[str(best(final))]
            shape = donor.settings, _target(final)
            identity = first_identity(republic, accept_loss)
            first = launch_first(
                name, credentials, identity, shape, donor.node, inherited, launched_by
            )
            with killed_on_error(name, [first]):
                pass_values(name, first, [members[id] for id in final])
            _start_coordinator(name, credentials, republic, final)
            for id in silent:
                with contextlib.suppress(Exception):
                    ray.kill(members[id].handle)
    control = Control(connect(name, credentials))
    left_s = max(0.1, deadline - time.monotonic())
    target = control.progress(deadline).target
    control.await_shape(f"recovery of island {name!r}", target, left_s, progress)
    return found


# -- which citizens are left ------------------------------------------------------------------


def _survey(
    name: str, credentials: Credentials, abandon_silent: bool, limit_s: float
) -> tuple[Prospect, dict[str, Holdings], list[str]]:
    """The prospect, what each survivor holds, and the ids of the silent citizens."""
    members = {member.id: member for member in find(name, credentials)}
    told, silent = _ask(members, {}, limit_s)
    statements = newest(told)
    if not members:
        raise unknown(name)
    if not statements:
        raise UnknownIsland(
            f"island {name!r}: none of its {len(silent)} citizens that may be alive answers"
        )
    found = consider(name, statements, silent, abandon_silent)
    if credentials.root not in ("", root_of(found.republic)):
        raise replaced(name)
    return found, statements, silent


def _ask(
    members: dict[str, Member], final: dict[str, str], limit_s: float
) -> tuple[dict[str, Holdings], list[str]]:
    """Ask these citizens what they hold. Return the answers by id, and the ids of the citizens that
    do not answer in `limit_s` seconds and are not known to be dead.

    `final` has the cluster id of each citizen that is to retire, by its id. Raises
    `NotAdmitted`."""
    deadline = time.monotonic() + limit_s
    asked = {id: m.citizen.testify.remote(final.get(id)) for id, m in members.items()}
    told: dict[str, Holdings] = {}
    silent = []
    for id, call in asked.items():
        try:
            told[id] = call.get(max(0.01, deadline - time.monotonic()))
        except ProcessEnded:
            continue
        except CallFailed:
            silent.append(id)
    return told, silent


def _check(found: Prospect, accept_loss: bool) -> None:
    if found.refused is not None:
        raise RecoveryRefused(f"island {found.name!r}: {found.refused}")
    if found.losses and not accept_loss:
        raise RecoveryRefused(
            f"island {found.name!r}: data may be lost, which needs your consent "
            f"(accept_loss): {'; '.join(found.losses)}"
        )


# -- what the survivors hold ------------------------------------------------------------------


def _retire(members: dict[str, Member], before: dict[str, Holdings]) -> dict[str, Holdings]:
    """Let all citizens retire that have answered before, and return what they hold now. Raises
    `TimedOut` if one does not answer any more."""
    republics = {id: said.identity.republic for id, said in before.items()}
    left = {id: members[id] for id in before if id in members}
    final, _ = _ask(left, republics, PATIENCE_S)
    lost = [id for id in before if id not in final]
    if lost:
        raise TimedOut(f"these survivors have stopped answering: {', '.join(lost)}; try again")
    return final


def _collect(
    name: str, members: dict[str, Member], final: dict[str, Holdings], silent: list[str]
) -> tuple[Prospect, InitialState, str]:
    """The final prospect, what the first citizen of the new island starts with, and the new cluster
    id. `final` is what the retired survivors hold."""
    before = {id: said._replace(retirements=said.retirements - 1) for id, said in final.items()}
    found = consider(name, before, silent, abandon_silent=True)
    donor = best(final)
    assert donor is not None, "a citizen that has retired keeps its state"
    known = _committed_after(members, final, donor)
    top = known[-1].position if known else final[donor].applied
    accepted = inherited_entries([said.register for said in final.values()], top)
    republics = [(said.identity.republic, said.retirements) for said in final.values()]
    numbers = [said.seen for said in final.values()]
    numbers += [entry.position.government for said in final.values() for entry in _held(said)]
    # An earlier recovery may have launched an island that answered clients and was then lost, too.
    earlier = max(said.retirements for said in final.values()) - 1
    number = next_epoch(numbers) + earlier * EPOCH
    in_pieces = all(said.in_pieces for said in final.values())  # a new citizen runs their release
    last = accepted[-1].position if accepted else top
    state = copy_state(members[donor], in_pieces)
    inherited = InitialState(state, known + accepted, number, last, restoring=True)
    found = replace(found, goes_on_after=last, registered=len(accepted))
    return found, inherited, successor_id(republics)


def _held(said: Holdings) -> tuple[Entry, ...]:
    return () if said.register is None else said.register.entries


def _committed_after(
    members: dict[str, Member], final: dict[str, Holdings], donor: str
) -> tuple[Entry, ...]:
    """The committed entries after the state of `donor`, up to the first gap in what the survivors
    have together."""
    top = final[donor].applied
    entries: tuple[Entry, ...] = ()
    # The shortest log comes first: it may be needed to reach the beginning of a longer one.
    for id in sorted(final, key=lambda id: (final[id].top, id)):
        if final[id].top <= top:
            continue
        try:
            more = members[id].citizen.committed.remote(top).get(PATIENCE_S)
        except CallFailed as error:
            raise TimedOut(f"{id} does not send its log: {type(error).__name__}") from None
        if more is not None:  # None: its log begins after `top`
            entries, top = entries + more, final[id].top
    return entries


# -- the new island ---------------------------------------------------------------------------


def first_identity(republic: str, accepts_loss: bool) -> Identity:
    """The identity of the first citizen of an island that goes on from an earlier one."""
    id = uuid.uuid4().hex[:8]
    return Identity(id, republic, republic, founder=True, accepts_loss=accepts_loss)


def launch_first(
    name: str,
    credentials: Credentials,
    identity: Identity,
    shape: tuple[Settings, TargetSize],
    node: str | None,
    inherited: InitialState,
    deadline: float,
) -> Member:
    """Launch the first citizen of an island that goes on from an earlier one, if possible on this
    node. Wait until it has installed the state. Raises `TimedOut` if it fails, and `StorageError`
    if it cannot load the state, or apply the log as before."""
    first = launch(name, identity, *shape, placement.strategy(node), inherited, credentials)
    try:
        left_s = max(0.1, deadline - time.monotonic())
        first.citizen.introduce.remote(None).get(left_s)
    except CallFailed as error:
        ray.kill(first.handle)
        raise start_error(f"island {name!r}: its first citizen", error_line(error, -1)) from None
    return first


def _target(statements: dict[str, Holdings]) -> TargetSize:
    last = max(said.target for said in statements.values())
    return last.next(last.citizens, last.autoscale)


def _start_coordinator(
    name: str, credentials: Credentials, republic: str, statements: dict[str, Holdings]
) -> None:
    """Launch a coordinator for the island with the cluster id `republic`."""
    settings: Settings = next(iter(statements.values())).settings
    place = placement.for_coordinator(name, settings.num_cpus)
    create(name, republic, settings, _target(statements), place, credentials)


# -- keeping others away ----------------------------------------------------------------------


@contextlib.contextmanager
def marker(name: str) -> Iterator[None]:
    """Show that a recovery of the island is under way. Raises `RecoveryRefused` if there is another
    one."""
    try:
        actor = as_remote(_Marker).options(
            num_cpus=0, max_restarts=0, name=RECOVERY, namespace=namespace(name)
        )
        marker = create_named(actor)
    except ValueError:
        raise RecoveryRefused(f"island {name!r} is being recovered already") from None
    try:
        yield
    finally:
        with contextlib.suppress(RayError, IslandError):
            ray.kill(marker)


def _end_relays(name: str, credentials: Credentials, deadline: float) -> None:
    """Kill the coordinator and its deputy, and wait until Ray has released their names. Raises
    `IslandReplaced` if another island has taken the name meanwhile, and `TimedOut`."""
    while left := [each for each in names(name) if each in (COORDINATOR, DEPUTY)]:
        for relay in left:
            with contextlib.suppress(ValueError, ProcessEnded):
                actor = named(relay, name)
                if relay == COORDINATOR and root_at(actor, credentials) not in (
                    None,
                    credentials.root,
                ):
                    raise replaced(name)
                call_ray(ray.kill, actor)
        if time.monotonic() > deadline:
            raise TimedOut(f"island {name!r}: these actors are still running: {', '.join(left)}")
        time.sleep(_AGAIN_S)


keep_names(__name__)
