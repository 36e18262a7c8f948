"""Determines the migrations in a durable actor deployment.

A migration is identified by its name for the lifetime of the group. It is either *active* or has
been *withdrawn* by a rollback to code that predates it. The deployment records which migrations
were active in each generation. A stored state has been through the migrations of every generation
that wrote it. See `Writers`.
"""

import ast
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from inspect import ismethod
from types import CodeType, FunctionType, MethodType
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from paxos_ray.durable.code.code_reader import ActorCodeReader, digest_of
from paxos_ray.durable.code.versions import can_run_migration
from paxos_ray.durable.data.deployment_fields import (
    ANY_PYTHON,
    Deployment,
    Migration,
    Withdrawal,
    Withdrawn,
    active_in,
    source_of,
)
from paxos_ray.machines.actors.schema.rows import named, plain
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.machines.errors import InvalidClass, MigrationChanged, format_error
from paxos_ray.machines.user_code.by_value import pack_function, unpack
from paxos_ray.machines.user_code.bytecode import global_names
from paxos_ray.machines.user_code.digests.fingerprint import migration_name, own_code, short_name
from paxos_ray.machines.user_code.digests.structural_digest import examine_class
from paxos_ray.machines.user_code.old_formats.bare_code import has_bare_bytecode
from paxos_ray.machines.user_code.reductions.process_values import reduce_fresh
from paxos_ray.machines.user_code.stored_code import text_of
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import InvalidArgument

if TYPE_CHECKING:
    from paxos_ray.durable.code.text_packing import TextPacker

Migrate = Callable[[Any], Any]

_digest_of = partial(digest_of, deep_classes=False)

_NOT_DEPLOYED: Final = 0
"""The `Deployment.former` value for a migration digest that was passed but replaced nothing."""

_WITHDRAWN: Final = (
    "a rollback to earlier code has withdrawn migrations, which do not run for the new %s: %s. "
    "If it needs them, pass them in a list as migrate"
)
_WITHOUT_NAME: Final = (
    "one from before paxos_ray 0.8, which would run again if its code has changed"
)


class GivenMigrations(NamedTuple):
    """The migrations that a program passes, by name, and the related options."""

    functions: dict[str, Migrate]
    is_correction: bool
    downgrade: bool
    is_implied: bool = False
    """Whether `downgrade` is on without the user asking for it, as on an embedded island."""
    is_latest: bool = False
    """Whether no other program can have newer code, as on an embedded island."""

    @classmethod
    def checked(cls, migrate: Any, is_correction: bool, downgrade: bool) -> GivenMigrations:
        """Validate and normalize the `migrate` option. Raises `InvalidArgument`."""
        if isinstance(migrate, Mapping):
            pairs = list(migrate.items())
        elif isinstance(migrate, list | tuple):
            pairs = [(migration_name(each), each) for each in migrate]
        elif migrate is not None:
            pairs = [(migration_name(migrate), migrate)]
        else:
            pairs = []
        if not all(isinstance(name, str) and name and callable(each) for name, each in pairs):
            raise InvalidArgument(
                f"migrate must be a function, a list of them, or a dict by name, not {migrate!r}"
            )
        by_name = {short_name(name): function for name, function in pairs}
        if len(by_name) < len(pairs):
            raise InvalidArgument("migrations need different names: pass them in a dict by name")
        if is_correction and not pairs:
            raise InvalidArgument("correction=True needs the corrected function as migrate")
        return cls(by_name, is_correction, downgrade)


class MigrationPlan:
    """Updates the migrations of `deployment` for its next `generation`.

    `failed` contains the digests of the active migrations that have failed.
    """

    def __init__(self, deployment: Deployment, generation: int, failed: Collection[str]) -> None:
        self._deployment = deployment
        self._generation = generation
        self._active = named(Migration, deployment["migrations"])
        self._withdrawals = named(Withdrawal, deployment["withdrawn"])
        withdrawn = named(Withdrawn, deployment.get("withdrawn migrations", ()))
        self._failed = {*failed, *(each.digest for each in withdrawn if each.has_failed)}
        # Release 0.7 may have added a withdrawn migration again.
        self._withdrawn = {
            each.digest: Migration(*each.migration)
            for each in withdrawn
            if each.digest not in self._active_digests()
        }
        self._added: list[str] = []  # the names of the new migrations
        self._order = list(deployment.get("migration order", ()))
        self._order += [digest for digest in self._active_digests() if digest not in self._order]

    def return_to(self, generation: int) -> None:
        """Restore the migrations of an earlier generation whose code is being redeployed."""
        wanted = active_in(self._deployment, generation)
        unwanted = [each for each in self._active if each.digest not in wanted]
        for migration in unwanted:
            self._active.remove(migration)
            self._withdrawn[migration.digest] = migration
            withdrawal = Withdrawal(migration.digest, since=migration.since, until=self._generation)
            self._withdrawals.append(withdrawal)
        self._reactivate(wanted)

    def add(self, given: GivenMigrations, is_new_code: bool) -> None:
        """Add the given migrations. Raises `InvalidClass` or `MigrationChanged`."""
        for name, function in given.functions.items():
            new = self._describe(name, function, given)
            known = self._find(new)
            if known is None:
                self._check_new(new, function, given)
                self._append(new)
                continue
            if self._added and known.digest not in self._withdrawn:
                raise MigrationChanged(
                    f"the migration {self._added[0]} is new here, but is passed before {name}, "
                    "which may already have run for some actors. Nothing was deployed. If all "
                    "actors need it, pass it last. If they were created after it, leave it out"
                )
            if known.digest in self._withdrawn:
                self._reactivate_with_predecessors(known)
            if self._differs_only_in_form(known, new, function):
                self._replace(known, new)
            else:
                self._correct_or_keep(known, new, given, is_new_code)

    def warn_of_same_code(self) -> None:
        """Warn about migrations added to unchanged code.

        There is no way to tell whether they were forgotten in the first deployment.
        """
        if self._added:
            log.warning(
                "%s was deployed before without the migration %s, which now also runs for actors "
                "that this code created. If it only converts state from earlier code, it must "
                "leave other state alone. Make every program pass the same migrate",
                self._deployment["class"],
                ", ".join(self._added),
            )

    def warn_of_return(self, generation: int, given: GivenMigrations) -> None:
        """Log the warnings for a rollback to the code of `generation`. Call this after `add`."""
        ended = (each.digest for each in self._withdrawals if each.until == self._generation)
        names = [self._withdrawn[each].name for each in ended if each in self._withdrawn]
        if given.is_implied:
            self._warn_of_implied_return(names, given)
        if self._added and names:
            log.warning(
                "the migration %s also runs for idle actors that have not run %s, which never "
                "runs again for the others. To undo a migration, deploy new code with another "
                "migration and without downgrade=True",
                ", ".join(self._added),
                ", ".join(names),
            )
        # Releases before 0.8 did not keep the functions that they withdrew, so `return_to` could
        # not restore them.
        known = {*self._active_digests(), *self._deployment["former"]}
        if not active_in(self._deployment, generation) <= known:
            log.warning(_WITHDRAWN, self._deployment["class"], _WITHOUT_NAME)

    def _warn_of_implied_return(self, withdrawn: list[str], given: GivenMigrations) -> None:
        """Warn a user who only edited the code and may not know it matches an earlier version."""
        if withdrawn:
            log.warning(
                "%s matches an earlier version of its code, which counts as a downgrade. That "
                "withdraws the migration %s: it no longer runs for actors that have not had it. To "
                "keep it, pass it as migrate again",
                self._deployment["class"],
                ", ".join(withdrawn),
            )
        reactivated = [
            migration.name
            for migration in self._active
            if migration.since == self._generation
            and short_name(migration.name) not in given.functions
        ]
        if reactivated:
            log.warning(
                "%s matches an earlier version of its code, which reactivates the migration %s: it "
                "runs for all actors that have not had it. To withdraw it again, undo this edit",
                self._deployment["class"],
                ", ".join(reactivated),
            )

    def warn_of_new_code(self, given: GivenMigrations) -> None:
        """Log the warnings for new code.

        After a rollback, there is no way to tell whether new code builds on the restored version or
        on the later one.
        """
        former = self._deployment["former"]
        active = self._active_digests()
        digests = dict.fromkeys(each.digest for each in self._withdrawals)
        names = [
            self._withdrawn[digest].name if digest in self._withdrawn else _WITHOUT_NAME
            for digest in digests
            if digest not in active and digest not in former
        ]
        if names:
            log.warning(_WITHDRAWN, self._deployment["class"], ", ".join(names))
        if given.downgrade and not given.is_implied and self._active and not given.functions:
            log.warning(
                "this version of %s was never deployed, so it keeps the migration %s despite "
                "downgrade=True, and its new actors count as migrated. To roll back, first "
                "deploy the earlier code unchanged",
                self._deployment["class"],
                self._active[-1].name,
            )

    def store(self) -> None:
        """Write the result into the deployment."""
        deployment = self._deployment
        deployment["migrations"] = plain(self._active)
        deployment["migration digests"] = self._active_digests()
        deployment["withdrawn"] = plain(self._withdrawals)
        # Set these only when needed, or an unchanged program would modify a deployment stored by an
        # earlier release.
        if self._withdrawn or "withdrawn migrations" in deployment:
            deployment["migration order"] = self._order
            deployment["withdrawn migrations"] = plain(
                Withdrawn(digest, digest in self._failed, tuple(migration))
                for digest, migration in self._withdrawn.items()
            )

    def _active_digests(self) -> list[str]:
        return [migration.digest for migration in self._active]

    def _all(self) -> list[Migration]:
        return [*self._active, *self._withdrawn.values()]

    def _describe(self, name: str, function: Migrate, given: GivenMigrations) -> Migration:
        """Build the stored record for a migration function. Raises `InvalidClass`."""
        from paxos_ray.durable.code.text_packing import TextPacker

        has_own_name = name == migration_name(function)
        function = _with_code(function)
        source = source_of(self._deployment)
        packer = None if source is None else TextPacker(source.packages)
        try:
            digest = self._digest_for(function, packer)
            packed = packer.pack(function) if packer else pack_function(function, reduce_fresh)
        except Exception as error:
            raise InvalidClass(f"migrate cannot be pickled: {format_error(error)}") from error
        # Records identify migrations by digest, so two with the same code need different digests.
        names = {each.digest: short_name(each.name) for each in self._all()}
        twin = names.get(digest, name)
        has_twin = twin != name
        # A function with a known digest was only renamed, unless both names are in use.
        is_second = has_twin and (twin in given.functions or name in names.values())
        if is_second or not has_own_name:
            digest = _digest_of((name, digest))
        elif has_twin:
            log.warning(
                "the migration %s counts as %s, which has the same code. To specify which one it "
                "is, pass it in a dict under one of these names",
                name,
                twin,
            )
        python = PYTHON if packer is None or packer.has_bytecode else ANY_PYTHON
        return Migration(
            since=self._generation, name=name, digest=digest, python=python, packed=packed
        )

    def _digest_for(self, function: Migrate, packer: TextPacker | None) -> str:
        if packer is not None:
            return packer.digest(function)
        return _digest_of(own_code(function) if ismethod(function) else function)

    def _differs_only_in_form(self, known: Migration, new: Migration, function: Migrate) -> bool:
        """Return whether a migration is unchanged except for a switch to or from source."""
        from paxos_ray.machines.user_code.text_loading import TextMigration

        text = TextMigration.parse(known.packed)
        if (text is None) != (TextMigration.parse(new.packed) is None):
            from paxos_ray.durable.code.text_packing import TextPacker

            with suppress(Exception):  # it can no longer be stored in that form
                packer = None if text is None else TextPacker(text.packages)
                digest = self._digest_for(_with_code(function), packer)
                return known.digest in (digest, _digest_of((new.name, digest)))
        return False

    def _find(self, new: Migration) -> Migration | None:
        """Return the known migration that `new` is a version of, if any.

        Earlier releases allowed several migrations to share a name, and a method keeps its digest
        when its class is renamed.
        """
        for known in self._all():
            if known.digest == new.digest:
                return known
        namesakes = [each for each in self._all() if short_name(each.name) == new.name]
        return max(namesakes, key=lambda each: each.since, default=None)

    def _check_new(self, new: Migration, function: Migrate, given: GivenMigrations) -> None:
        """Raise `MigrationChanged` if a new migration duplicates a known one, or warn if it may."""
        used = global_names(function.__code__) if isinstance(function, FunctionType) else ()
        for known in self._all():
            name = short_name(known.name)
            if name in used:
                log.warning(
                    "the new migration %s calls the migration %s, even for actors that have "
                    "already run it. To run each only once, pass them in a list",
                    new.name,
                    name,
                )
            elif name not in given.functions and self._has_same_code(known, new, function):
                raise MigrationChanged(
                    f"the function for the migration {new.name} is known as {name}. Nothing was "
                    f"deployed. Keep that name with migrate={{{name!r}: function}}, or pass it "
                    "under both names to run it again"
                )

    def _append(self, new: Migration) -> None:
        """Add a migration after the active ones, and thus before any reactivated later."""
        self._added.append(new.name)
        last = max(map(self._order.index, self._active_digests()), default=-1)
        self._order.insert(last + 1, new.digest)
        self._active.append(new)

    def _reactivate(self, digests: Collection[str]) -> None:
        """Reactivate any withdrawn migrations in `digests`, in their original positions."""
        for rank, digest in enumerate(self._order):
            if digest in digests and digest in self._withdrawn:
                earlier = self._order[:rank]
                place = len([each for each in self._active if each.digest in earlier])
                migration = self._withdrawn.pop(digest)
                self._active.insert(place, migration._replace(since=self._generation))

    def _reactivate_with_predecessors(self, migration: Migration) -> None:
        """Reactivate a migration and those that were active before it, which it relies on."""
        up_to_it = self._order[: self._order.index(migration.digest) + 1]
        active_with_it = active_in(self._deployment, migration.since)
        self._reactivate(active_with_it.intersection(up_to_it))

    def _correct_or_keep(
        self, known: Migration, new: Migration, given: GivenMigrations, is_new_code: bool
    ) -> None:
        """Replace the known migration with `new` if it is a correction.

        Raises `MigrationChanged`.
        """
        if not can_run_migration(known):
            self._correct(known, new)
            return
        if new.digest == known.digest:
            if has_bare_bytecode(known.packed) and not has_bare_bytecode(new.packed):
                self._active[self._active.index(known)] = known._replace(packed=new.packed)
            return
        former = self._deployment["former"]
        was_replaced = former.get(new.digest, _NOT_DEPLOYED) != _NOT_DEPLOYED
        if was_replaced and not (is_new_code or given.downgrade):  # from an outdated program
            if given.is_correction:
                log.warning(
                    "the migration %s has a later correction than this program's, and keeps it. "
                    "To go back to this function, also pass downgrade=True",
                    new.name,
                )
            return
        if given.is_correction or known.digest in self._failed:
            self._correct(known, new)
            return
        if new.digest in former:  # this version was passed before
            return
        has_same_code = self._has_same_code(known, new, given.functions[new.name])
        if has_same_code and known.python not in (PYTHON, ANY_PYTHON):
            return  # digests from different Python versions always differ
        if not has_same_code:
            raise MigrationChanged(
                f"the migration {new.name} was deployed before with different code. Nothing was "
                "deployed. If this is a new migration, give it another name. If it replaces the "
                "old one for actors that have not run it yet, pass correction=True"
            )
        former[new.digest] = _NOT_DEPLOYED
        log.warning(
            "the function for the migration %s was renamed, or uses constants or functions that "
            "have changed. Actors that have not run it yet will run it as it was first deployed, "
            "unless you pass correction=True. To run it again for all actors, give it another "
            "name",
            new.name,
        )

    def _correct(self, known: Migration, new: Migration) -> None:
        log.warning(
            "%s corrects the earlier migration of that name: it does not run for actors that "
            "were already migrated. To add a new migration, give it another name",
            new.name,
        )
        self._replace(known, new)

    def _replace(self, known: Migration, new: Migration) -> None:
        old = known.digest
        former = self._deployment["former"]
        former[old] = self._generation
        former.pop(new.digest, None)
        place = self._active_digests().index(old)
        self._active[place] = new._replace(since=self._active[place].since)
        self._order[self._order.index(old)] = new.digest
        self._withdrawals = [
            each._replace(digest=new.digest) if each.digest == old else each
            for each in self._withdrawals
        ]
        self.store()  # for `active_in`

    def _has_same_code(self, known: Migration, new: Migration, function: Migrate) -> bool:
        if not can_run_migration(known):
            return False
        from paxos_ray.durable.code.text_packing import TextPacker
        from paxos_ray.machines.user_code.text_loading import TextMigration

        function = _with_code(function)
        try:
            if text := TextMigration.parse(known.packed):
                return text.own_digest == TextPacker(text.packages).own_digest(function)
            if TextMigration.parse(new.packed) is None:
                function = unpack(new.packed)
            digest = _digest_of if known.python == PYTHON else _digest_of_text
            digests = {digest(own_code(each)) for each in (unpack(known.packed), function)}
        except Exception:  # noqa: BLE001 - the stored function's dependencies may be missing
            return False
        return len(digests) == 1


def _with_code(function: Migrate) -> Migrate:
    """Convert a callable object to its bound method, since its class is looked up by name."""
    call = type(function).__call__
    return MethodType(call, function) if isinstance(call, FunctionType) else function


class _TextReader(ActorCodeReader):
    """Identifies code by its text, which does not depend on the Python that compiled it."""

    deep_classes = False

    def _code(self, code: CodeType) -> bytes:
        return self.of(ast.dump(ast.parse(text_of(code))))


def _digest_of_text(value: Any) -> str:
    return examine_class(value, _TextReader())[0]
