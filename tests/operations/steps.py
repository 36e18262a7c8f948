"""The steps of an operator. Each begins and ends with a running island."""

import re
import shutil
from collections.abc import Callable
from functools import partial
from pathlib import Path
from random import Random

import ray

from paxos_ray import IslandStatus, MissingFiles, PaxosError, RecoveryRefused, StorageError
from paxos_ray.transport.ray_calls import actors_of
from paxos_ray.wire.settings import CITIZEN
from tests.operations.classes import CHANGED_LIBRARY, LIBRARY
from tests.operations.deployment import Archive, Deployment
from tests.operations.files import damage, files_in, value_files
from tests.operations.ledger import State, Violation
from tests.support.soon import SOON_S

_REFUSAL_S = 0.5
"""How long a launch waits for files that are known to be missing."""

# -- a running island -------------------------------------------------------------------------


def write(site: Deployment, random: Random) -> None:
    site.write_some(random)
    site.await_archive()


def upgrade(site: Deployment, random: Random) -> None:
    site.write("diary")  # its timer may wait meanwhile
    site.write("upgrades")


def kill(site: Deployment, random: Random) -> None:
    victim = random.choice([*_victims(site), *(["all processes"] if site.storage else [])])
    _disturbed(site, random, partial(site.program.island, "objects"), victim)


def scale(site: Deployment, random: Random) -> None:
    victim = random.choice([None, random.choice(_victims(site))])
    site.citizens = random.choice([size for size in (3, 4, 5) if size != site.citizens][:2])
    site.note(f"to {site.citizens} citizens")
    _disturbed(site, random, lambda: site.program.island("scale", site.citizens), victim)


def renew(site: Deployment, random: Random) -> None:
    victim = random.choice([None, random.choice(_victims(site))])
    if site.storage and victim is None:
        _await_copies(site)
        _damage_one(site, random, value_files(site.storage, site.states[0]))
    _disturbed(site, random, lambda: site.program.island("renew"), victim)


def back_up(site: Deployment, random: Random) -> None:
    """Write a new backup, or replace an earlier one, of which a value may be damaged."""
    path = random.choice([site.new_path("backups") / "shop.backup", *list(site.backups)[-1:]])
    victim = random.choice([None, None, random.choice(_victims(site))])
    earlier, before, count = site.backups.pop(path, []), site.states, len(site.history)
    if earlier and victim is None:
        _damage_one(site, random, value_files(path.parent, site.states[0]))
    site.note(f"to {path.parent.name}")

    def run() -> None:
        site.backups[path] = earlier  # if it is interrupted, the earlier one may stay
        site.program.island("backup", path)
        site.backups[path] = []

    _disturbed(site, random, run, victim)
    site.backups[path] = [*site.backups[path], *before, *site.history[count:]]
    if not path.exists():
        if earlier or victim != "everything":
            raise Violation(f"there is no backup {path}")
        del site.backups[path]


def _victims(site: Deployment) -> list[str]:
    """The kills that the island must survive."""
    if site.storage:
        return ["the coordinator", "a citizen", "everything"]
    return ["the coordinator", "a citizen"] if site.citizens >= 3 else ["the coordinator"]


def _disturbed(
    site: Deployment, random: Random, action: Callable[[], object], victim: str | None
) -> None:
    """Do something during writes, and kill the victim meanwhile. An action that fails by that is
    repeated, unless everything was killed."""
    with site.writing(random):
        if victim is None or not (site.interrupt(action, victim, random) or victim == "everything"):
            action()
    if victim == "everything":
        site.crash()
        _launch(site)
    else:
        site.await_status("the island to heal", lambda status: _is_whole(site, status))


def _is_whole(site: Deployment, status: IslandStatus) -> bool:
    alive = [citizen.alive for citizen in status.citizens]
    return status.shaped and alive == [True] * site.citizens


def _await_copies(site: Deployment) -> None:
    """Wait until every citizen has applied and stored all that was written."""
    position = site.position()
    for index in range(site.citizens):
        site.await_status(
            f"all citizens to have {position}",
            lambda status, index=index: any(
                each.applied and each.applied >= position and not each.storage_lag
                for each in status.citizens[index : index + 1]
            ),
        )


def _damage_one(site: Deployment, random: Random, files: list[Path]) -> Path | None:
    """Damage one of these files, if there are any, and return it."""
    place = random.random()
    if not files:
        return None
    path = files[int(place * len(files))]
    site.note(f"damage {path.relative_to(site.root)}: {damage(path, random)}")
    return path


# -- a stored island that is down -------------------------------------------------------------


def _stop(site: Deployment, random: Random) -> list[Path]:
    """Write to all objects and end the island. Returns its citizens' files, the leader's first."""
    citizens = site.program.island("status").citizens
    site.write_some(random)
    site.stop(random)
    return [Path(each.storage_file) for each in citizens if each.storage_file]


def _launch(site: Deployment, may_lose: int = 0) -> None:
    site.start()
    site.resume(may_lose)


def change_options(site: Deployment, random: Random) -> None:
    """Launch again with other options, and keep a copy of the files."""
    _stop(site, random)
    _copy(site)
    site.sync = not site.sync
    site.citizens = random.choice([site.citizens, 3])
    site.archive = random.choice([site.archive, None, Archive(site.new_path("archive"))])
    if random.random() < 0.3:
        site.interrupt(site.start, "everything", random)
        site.crash()
    _launch(site)


def _copy(site: Deployment) -> None:
    site.note("copy the files")
    site.copy = shutil.copytree(site.storage, site.new_path("copy")), site.states, site.citizens


def copy_back(site: Deployment, random: Random) -> None:
    """Go back to an earlier copy of the files, and write other things than the first time."""
    if site.copy is None:
        _stop(site, random)
        _copy(site)
        _launch(site)
    _stop(site, random)
    site.note("copy the files back")
    copy, site.states, site.citizens = site.copy
    shutil.rmtree(site.storage)
    shutil.copytree(copy, site.storage)
    if site.archive is not None:
        site.archive.moments.clear()  # the same positions will be used again
    _launch(site)
    for _ in range(random.randint(1, 3)):
        site.write_some(random)
    if site.archive is not None and random.random() < 0.5:
        restore_archive(site, random)


def damage_a_citizens_file(site: Deployment, random: Random) -> None:
    file = random.choice(_stop(site, random))
    journal = file.with_name(f"{file.name}-wal")
    _damage_one(site, random, [path for path in (file, journal) if path.exists()])
    if random.random() < 0.5:
        site.program.module("stored_islands", site.storage, site.name, check=True)
    try:
        site.start()
    except StorageError as error:
        site.refused(error, file.name)
        for path in (file, journal):
            path.unlink(missing_ok=True)
        site.start()
    site.resume()


def damage_a_value(site: Deployment, random: Random) -> None:
    _stop(site, random)
    path = _damage_one(site, random, value_files(site.storage, _common_values(site.states)))
    if path is not None and path.exists():
        (found,) = site.program.module("stored_islands", site.storage, site.name, check=True)
        if not (
            found.problem or any(file.problem for file in found.files) or path.name in str(found)
        ):
            raise Violation(f"the check finds no damage: {found}")
    _launch(site, may_lose=1 if site.citizens == 1 else 0)


def _common_values(states: list[State]) -> State:
    """The large values that all these states have."""
    values = [set(state["large"].items()) for state in states]
    return {"large": dict(set.intersection(*values))}


def lose_the_module(site: Deployment, random: Random) -> None:
    _stop(site, random)
    _start_without_module(site, random, site.start)


def _start_without_module(site: Deployment, random: Random, start: Callable[[], None]) -> None:
    """Start the island while the installed module is missing or changed. That must be refused, or
    lose nothing: all is there once the module is back."""
    if random.random() < 0.5:
        site.note("remove the installed module")
        site.library.remove()
    else:
        site.note("change the installed module")
        site.library.write(CHANGED_LIBRARY)
    try:
        start()
    except PaxosError as error:
        site.refused(error, site.library.name, "'till'", "'meter'")
    else:
        if site.storage:
            start = site.start
        site.program.island("shutdown", SOON_S)
    site.crash()
    site.note("install the module again")
    site.library.write(LIBRARY)
    start()
    site.resume()


def recover(site: Deployment, random: Random) -> None:
    """Lose all citizens but one, which has all data, and recover the island from it."""
    site.write_some(random)
    _await_copies(site)
    citizens = site.program.island("status").citizens
    lost = random.sample(citizens, len(citizens))[1:]
    site.note(f"lose {[each.seat for each in lost]}")
    options = {"storage": site.storage, "abandon_silent": True, "timeout_s": SOON_S}
    if site.storage:
        site.crash()
        for citizen in lost:
            for ending in ("", "-wal"):
                Path(citizen.storage_file + ending).unlink(missing_ok=True)
        try:
            site.start(timeout_s=_REFUSAL_S)
        except MissingFiles as error:
            site.refused(error, "recover")
        else:
            raise Violation("the island was launched without a majority")
    else:
        actors = actors_of(site.name, CITIZEN)
        for citizen in lost:
            ray.kill(actors[citizen.id])
    try:
        site.program.module("recover", site.name, **options)
    except RecoveryRefused as error:
        site.refused(error, "accept_loss")
        site.program.module("recover", site.name, accept_loss=True, **options)
    site.program.module("attach", site.name)
    # A large value is acknowledged when a majority has it. In memory, the survivor may lack it.
    site.resume(may_lose=0 if site.storage else len(site.states[0]["large"]))


# -- restoring --------------------------------------------------------------------------------


def restore_backup(site: Deployment, random: Random) -> None:
    if not site.backups or random.random() < 0.5:
        back_up(site, random)
    if not site.backups:
        return
    path = random.choice(list(site.backups))
    site.stop(random)
    site.states = site.backups[path]
    site.archive = random.choice([None, Archive(site.new_path("archive"))])
    files = random.choice([[path], value_files(path.parent, _common_values(site.states))])
    _restore(site, random, path, files)


def restore_archive(site: Deployment, random: Random) -> None:
    """Restore the last moment or an earlier position, and perhaps continue the archive."""
    archive = site.archive
    _stop(site, random)
    options, site.states = {}, archive.latest
    place = random.random()
    if random.random() < 0.35:
        options["at"], state = archive.moments[int(place * len(archive.moments))]
        site.states = [state]
    site.archive = random.choice([archive, archive, None])
    _restore(site, random, archive.path, files_in(archive.path), **options)


def _restore(
    site: Deployment, random: Random, source: Path, files: list[Path], **options: object
) -> None:
    """Restore a new island, perhaps after a mishap. `files` are those that may be damaged."""
    site.storage = site.new_path("storage") if random.random() < 0.7 else None
    site.citizens, site.copy = random.choice([1, 3]), None
    start = partial(site.start, source, **options)
    mishap = random.choice(["none", "none", "damage", "damage", "kill", "kill", "module"])
    if mishap == "damage" and files:
        _restore_damaged(site, random, start, source, random.choice(files))
    elif mishap == "kill":
        _restore_interrupted(site, random, start)
    elif mishap == "module":
        _start_without_module(site, random, start)
    else:
        start()
        site.resume()


def _restore_damaged(
    site: Deployment, random: Random, start: Callable[..., None], source: Path, file: Path
) -> None:
    """Restore with one damaged file. If that is refused, go to the position that the error names,
    or put the file back."""
    content, is_value = (
        file.read_bytes(),
        file.suffix not in (".backup", ".begin", ".state", ".log"),
    )
    _damage_one(site, random, [file])
    is_deleted, may_lose = not file.exists(), int(is_value)
    try:
        start()
    except StorageError as error:
        positions = re.findall(r"(?<![\w/])\d+/\d+(?![\w/])", str(error))[:1]
        site.refused(error, file.name, *positions, *([source.name] if is_deleted else []))
        if positions and random.random() < 0.5:
            site.states = list(site.history)
            start(at=positions[0])
        else:
            site.note("put the file back")
            file.write_bytes(content)
            may_lose = 0
            start()
    file.write_bytes(content)
    site.resume(may_lose)


def _restore_interrupted(site: Deployment, random: Random, start: Callable[[], None]) -> None:
    """Kill a restore. What it has stored must be whole, or be replaced by another restore."""
    victim = random.choice(["everything", "everything", "everything", "the coordinator"])
    if site.interrupt(start, victim, random) and victim != "everything":
        site.await_status("the island to heal", lambda status: _is_whole(site, status))
        site.resume()
        return
    site.crash()
    if site.storage and any(file.suffix == ".citizen" for file in files_in(site.storage)):
        try:
            site.start()
        except StorageError as error:
            site.refused(error, "restore")
            start()
    else:
        start()
    site.resume()


def possible_steps(site: Deployment) -> dict[Callable[[Deployment, Random], None], int]:
    """The steps that the island's present options allow, each with its weight."""
    steps = {write: 1, upgrade: 4, kill: 2, scale: 2, back_up: 1, restore_backup: 3}
    if site.citizens == 3:
        steps |= {renew: 2, recover: 2}
    if site.archive:
        steps |= {restore_archive: 5}
    if site.storage:
        steps |= {change_options: 2, copy_back: 2, damage_a_value: 1, lose_the_module: 1}
    if site.storage and site.citizens >= 3:  # nothing could make up for the only file
        steps |= {damage_a_citizens_file: 4}
    return steps
