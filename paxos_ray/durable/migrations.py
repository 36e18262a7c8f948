"""Decides which migrations a deployment of durable actors has.

A migration is known by its name, for as long as the group exists. It is *active*, or it was
*withdrawn* by going back to code that came before it. The deployment records which were active in
each generation, and a state has had those of all generations that have written it: see `Writers`.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final, NamedTuple

from paxos_ray.durable.deployment_fields import (
    Deployment,
    Migration,
    Withdrawal,
    Withdrawn,
    active_in,
)
from paxos_ray.durable.process_values import reduce_fresh
from paxos_ray.machines.classes.deployed_class import PYTHON
from paxos_ray.machines.errors import InvalidClass, MigrationChanged, format_error
from paxos_ray.machines.pickling.by_value import pack_function, unpack
from paxos_ray.machines.pickling.migration_identity import migration_name, own_code, short_name
from paxos_ray.machines.standard.actor_rows import named, plain
from paxos_ray.wire.errors import InvalidArgument

log = logging.getLogger("paxos_ray")

Migrate = Callable[[Any], Any]

_NOT_DEPLOYED: Final = 0
"""In `Deployment.former`, for the digest of a migration that was passed, and has replaced none."""


class Given(NamedTuple):
    """The migrations that a program passes, by name, and whether changed ones are corrections."""

    functions: dict[str, Migrate]
    is_correction: bool

    @classmethod
    def checked(cls, migrate: Any, is_correction: bool) -> Given:
        """Raises `InvalidArgument`."""
        if isinstance(migrate, Mapping):
            pairs = list(migrate.items())
        else:
            functions = migrate if isinstance(migrate, list | tuple) else [migrate]
            pairs = [(migration_name(each), each) for each in functions if migrate is not None]
        if not all(isinstance(name, str) and name and callable(each) for name, each in pairs):
            raise InvalidArgument(
                f"migrate must be a function, a list of them, or a dict by name, not {migrate!r}"
            )
        by_name = {short_name(name): function for name, function in pairs}
        if len(by_name) < len(pairs):
            raise InvalidArgument("migrations need different names: pass them in a dict by name")
        if is_correction and not pairs:
            raise InvalidArgument("correction=True needs the corrected function as migrate")
        return cls(by_name, is_correction)


class MigrationPlan:
    """Changes the migrations of `deployment`, which will be of this `generation`. `failed` has the
    digests of the active ones that have failed, and `digest_of` makes such digests."""

    def __init__(
        self,
        deployment: Deployment,
        generation: int,
        failed: Collection[str],
        digest_of: Callable[[Any], str],
    ) -> None:
        self._deployment, self._generation, self._digest_of = deployment, generation, digest_of
        self._active = named(Migration, deployment["migrations"])
        self._withdrawals = named(Withdrawal, deployment["withdrawn"])
        withdrawn = named(Withdrawn, deployment.get("withdrawn migrations", ()))
        self._failed = {*failed, *(each.digest for each in withdrawn if each.has_failed)}
        # A program of 0.7 may have added one again.
        self._withdrawn = {
            each.digest: Migration(*each.migration)
            for each in withdrawn
            if each.digest not in self._active_digests()
        }
        self._order = list(deployment.get("migration order", ()))
        self._order += [digest for digest in self._active_digests() if digest not in self._order]

    def return_to(self, generation: int) -> None:
        """Have the migrations of an earlier generation, whose code comes back."""
        wanted = active_in(self._deployment, generation)
        for migration in [each for each in self._active if each.digest not in wanted]:
            self._active.remove(migration)
            self._withdrawn[migration.digest] = migration
            withdrawal = Withdrawal(migration.digest, migration.since, self._generation)
            self._withdrawals.append(withdrawal)
        self._bring_back(wanted)

    def add(self, given: Given) -> None:
        """Have these migrations. Raises `InvalidClass`, `MigrationChanged`."""
        for name, function in given.functions.items():
            try:
                digest, packed = self._digest_of(function), pack_function(function, reduce_fresh)
            except Exception as error:
                raise InvalidClass(f"migrate cannot be pickled: {format_error(error)}") from error
            if name != migration_name(function):  # or one function could not be two migrations
                digest = self._digest_of((name, digest))
            new = Migration(self._generation, name, digest, PYTHON, packed)
            known = self._find(new)
            if known is None:
                self._append(new)
                continue
            if known.digest in self._withdrawn:  # it was written for states that have had those
                earlier = self._order[: self._order.index(known.digest) + 1]
                self._bring_back(active_in(self._deployment, known.since).intersection(earlier))
            if self._is_correction(known, new, given.is_correction):
                self._correct(known, new)

    def warn_of_withdrawn(self) -> None:
        """For new code: nothing says whether it follows the code that went back, or the later."""
        former, active = self._deployment["former"], self._active_digests()
        digests = dict.fromkeys(each.digest for each in self._withdrawals)
        names = [
            self._withdrawn[digest].name if digest in self._withdrawn else _WITHOUT_NAME
            for digest in digests
            if digest not in active and digest not in former
        ]
        if names:
            log.warning(
                "going back to earlier code has withdrawn migrations, which do not run for the new "
                "%s: %s. If it needs them, pass them in a list as migrate",
                self._deployment["class"],
                ", ".join(names),
            )

    def store(self) -> None:
        """Write the result into the deployment."""
        deployment = self._deployment
        deployment["migrations"] = plain(self._active)
        deployment["migration digests"] = self._active_digests()
        deployment["withdrawn"] = plain(self._withdrawals)
        # Only then, or the same program would change a deployment of an earlier release.
        if self._withdrawn or "withdrawn migrations" in deployment:
            deployment["migration order"] = self._order
            deployment["withdrawn migrations"] = plain(
                Withdrawn(digest, digest in self._failed, tuple(migration))
                for digest, migration in self._withdrawn.items()
            )

    def _active_digests(self) -> list[str]:
        return [migration.digest for migration in self._active]

    def _find(self, new: Migration) -> Migration | None:
        """The known migration that `new` is a version of. Earlier releases let several have one
        name, and a method keeps its digest if its class is renamed."""
        known = [*self._active, *self._withdrawn.values()]
        same = [each for each in known if each.digest == new.digest]
        namesakes = [each for each in known if short_name(each.name) == new.name]
        return same[0] if same else max(namesakes, key=lambda each: each.since, default=None)

    def _append(self, new: Migration) -> None:
        """Add a migration after the active ones, and so before any that come back later."""
        for known in (*self._active, *self._withdrawn.values()):
            if self._has_same_code(known, new):
                log.warning(
                    "the new migration %s has the code of %s, and runs also for actors that have "
                    "had that one. To only rename a function, pass migrate={%r: function}",
                    *(new.name, known.name, short_name(known.name)),
                )
        last = max(map(self._order.index, self._active_digests()), default=-1)
        self._order.insert(last + 1, new.digest)
        self._active.append(new)

    def _bring_back(self, digests: Collection[str]) -> None:
        for rank, digest in enumerate(self._order):
            if digest in digests and digest in self._withdrawn:
                place = sum(each in self._order[:rank] for each in self._active_digests())
                migration = self._withdrawn.pop(digest)
                self._active.insert(place, migration._replace(since=self._generation))

    def _is_correction(self, known: Migration, new: Migration, is_declared: bool) -> bool:
        """Whether `new` replaces the function of its name. Raises `MigrationChanged`."""
        former = self._deployment["former"]
        if new.digest == known.digest and known.python == PYTHON:
            return False
        if new.digest in former and known.python == PYTHON:  # an old program passes it
            return is_declared and former[new.digest] == _NOT_DEPLOYED
        if is_declared or known.digest in self._failed or known.python != PYTHON:
            return True
        if not self._has_same_code(known, new):
            raise MigrationChanged(
                f"the migration {new.name} was deployed before, with other code. Nothing was "
                "deployed. If this is a further migration, give it another name. If it replaces "
                "that one for the actors that have not had it yet, pass correction=True"
            )
        former[new.digest] = _NOT_DEPLOYED
        log.warning(
            "the function of the migration %s was renamed, or uses constants or functions that "
            "have changed. Actors that have not had it yet get it as it was first deployed, unless "
            "you pass correction=True",
            new.name,
        )
        return False

    def _correct(self, known: Migration, new: Migration) -> None:
        log.warning(
            "%s corrects the earlier migration of that name: it does not run for actors that "
            "were migrated already. Give a further migration another name",
            new.name,
        )
        old, former = known.digest, self._deployment["former"]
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

    def _has_same_code(self, known: Migration, new: Migration) -> bool:
        if known.python != PYTHON:
            return False
        try:
            digests = {self._digest_of(own_code(unpack(each.packed))) for each in (known, new)}
        except Exception:  # noqa: BLE001 - this program may lack what the stored one needs
            return False
        return len(digests) == 1


_WITHOUT_NAME: Final = "one from before paxos_ray 0.8, which is only recognized if it is unchanged"
