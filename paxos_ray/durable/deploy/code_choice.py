"""Decides whether a class is deployed from source or by value, and describes it."""

import logging
from contextlib import suppress
from io import BytesIO
from typing import Any, NamedTuple

from paxos_ray.client.client import Client
from paxos_ray.durable.code import deployment
from paxos_ray.durable.code.local_values import (
    LOCAL_VALUES_PART,
    LocalValues,
    lacks_local_values,
    leaving_out,
)
from paxos_ray.durable.data.deployment_fields import Code, Deployment, SourceRecord, source_of
from paxos_ray.durable.deploy import stored_secrets
from paxos_ray.durable.source.folders import forget_earlier_versions
from paxos_ray.durable.source.options import Source
from paxos_ray.durable.source.pieces import SourceFiles
from paxos_ray.machines.classes.decorators import is_pinned
from paxos_ray.machines.classes.deployed_class import PYTHON, companion_classes
from paxos_ray.machines.errors import InvalidClass, TooLarge
from paxos_ray.machines.user_code.applications import current_application
from paxos_ray.machines.user_code.by_value import pack_class
from paxos_ray.machines.user_code.digests.structural_digest import examine_class
from paxos_ray.machines.user_code.layouts import layout_of
from paxos_ray.system.logs import log
from paxos_ray.wire.errors import InvalidArgument

_CHOSEN = "the actors %r are deployed from source, %s. Pass source=True to make this explicit"
_CANNOT_PIN = (
    "the pinned runs of %r will pause after an edit, because %s uses a value of type %s, which "
    "cannot be stored with its code. Keep the value in its own global variable"
)
_CANNOT_PIN_MODELS = (
    "the pinned runs of %r will pause after an edit, because %s uses database models, which cannot "
    "be stored with its code. Define the class in a module that your program imports, and the "
    "models in another one, such as models.py. Then pass source=paxos_ray.Source(shared=['models'])"
)


class Described(NamedTuple):
    """A deployment's `code`, and its `files` if it is a source deployment."""

    code: Code
    files: SourceFiles | None = None


def checked_source(source: object) -> bool | Source | None:
    """Validate the `source` option. Raises `InvalidArgument`."""
    if source is None or isinstance(source, bool | Source):
        return source
    raise InvalidArgument(f"source must be True, False or a paxos_ray.Source, not {source!r}")


class CodeChoice(NamedTuple):
    """A class and its constructor arguments, to be deployed as the group `name`.

    `current` is the group's deployment, or None for a new group.
    """

    client: Client
    name: str
    current: Deployment | None
    cls: type
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    is_for_program: bool = False
    """Whether the hosts will run the live class in this process."""

    def describe(self, source: bool | Source | None) -> Described:
        """Describe the code for a `source` option. Raises the same errors as `Island.actors`."""
        forget_earlier_versions()  # `check_runs` or a test island may have imported some
        described = self._choose(source)
        if (record := source_of(described.code)) is not None:
            from paxos_ray.durable.source.loading import note_imported_source

            note_imported_source(self.name, record)
        return described

    def _choose(self, source: bool | Source | None) -> Described:
        record = None if self.current is None else source_of(self.current)
        stored = Source(record.include, record.exclude, record.shared) if record else Source()
        if source is False:
            return self._by_value()
        if record and not isinstance(source, Source) and (old := self._replaced_source(record)):
            return old
        if source is not None:
            return self._from_source(stored if source is True else source)
        running = current_application()
        if self.current is None and running and running.owns(self.cls.__module__):
            return self._from_source(stored)  # a pickle would store the application's variables
        # A script can be `__main__` on one start and an imported module on the next.
        if record and (self._has_source() or not self.is_for_program):
            return self._for_source_group(stored)
        return self._by_value(may_use_source=True)

    def _has_source(self) -> bool:
        from paxos_ray.durable.source.selection import has_source

        return has_source(self.cls)

    def _by_value(self, may_use_source: bool = False, warns: bool = True) -> Described:
        try:
            return Described(self._pickled())
        except deployment.CannotPickle as error:
            may_use_source = may_use_source and self._has_source()
            if self.is_for_program and (code := self._without_local_values(may_use_source, warns)):
                return Described(code)
            if may_use_source:
                described = self._from_source(Source())
                log.log(self._level, _CHOSEN, self.name, f"because {error}")
                return described
            raise InvalidClass(
                f"{error}. Deploy it with source=True, which requires defining it at the top "
                "level of a module other than the main program. Or create what it needs in a "
                "method that is marked with @paxos_ray.transient"
            ) from error.__cause__

    @property
    def _level(self) -> int:
        """The log level for the choice. In-process hosts run the live class either way."""
        return logging.DEBUG if self.is_for_program else logging.WARNING

    def _pickled(self) -> Code:
        is_copied = not self.is_for_program
        code = deployment.describe_code(self.cls, self.args, self.kwargs, is_copied)
        classes = stored_secrets.pickled_classes(self.cls, code)
        secrets = stored_secrets.secrets_in(classes)
        if not secrets or self._was_deployed(code, secrets):
            return code
        if is_copied:
            raise stored_secrets.secret_error(classes)
        raise deployment.CannotPickle(f"{self.cls.__qualname__} uses a secret")

    def _was_deployed(self, code: Code, secrets: list[Any]) -> bool:
        """Return whether the group has already stored this code with its secrets."""
        if (current := self.current) is None:
            return False
        version = deployment.stored_version(current, code, self.cls, self.args, self.kwargs)
        if version in current["former"]:
            return True
        # Another Python's fingerprints differ even for the same code.
        if version != current["fingerprint"] and current["python"] == PYTHON:
            return False
        others = (packed for _, _, packed in (*current["companions"], *current.get("related", ())))
        return stored_secrets.are_stored(secrets, b"".join((current["code"], *others)))

    def _without_local_values(self, may_use_source: bool, warns: bool) -> Code | None:
        """Pickle the class without its unpicklable values and its secrets.

        Returns None if that does not help or if source would work better: pinned runs need a
        loadable pickle, and arguments and results are pickled with their classes.
        """
        # Code that was deployed with its secrets keeps them, or it would count as changed.
        with_secrets, without_secrets = LocalValues(self.cls, False), LocalValues(self.cls, True)
        for values in with_secrets, without_secrets:
            with suppress(deployment.CannotPickle), leaving_out(values):
                code = self._pickled()
                break
        else:
            return None
        if may_use_source and (values.unnamed or _has_unpicklable_records(self.cls)):
            return None
        if warns and values is without_secrets:
            with leaving_out(with_secrets):
                secrets = stored_secrets.secrets_in(stored_secrets.pickled_classes(self.cls, code))
            stored_secrets.refuse_copied_secrets(self.cls, code, secrets)
        has_pinned_runs = any(map(is_pinned, deployment.functions_of(self.cls).values()))
        if warns and has_pinned_runs and values.unnamed and not with_secrets.unnamed:
            # The stored class would not load, so the next edit would pause the open runs.
            raise stored_secrets.secret_error(stored_secrets.pickled_classes(self.cls, code))
        if warns and has_pinned_runs and values.unnamed:
            self._warn_of_pinned_runs(values.unnamed)
        return {**code, "parts": {**code["parts"], LOCAL_VALUES_PART: ""}}

    def _warn_of_pinned_runs(self, unnamed: list[type]) -> None:
        name = self.cls.__qualname__
        if self.cls.__module__ == "__mp_main__":  # a reloader's child; the parent already warned
            return
        if any(kind.__module__.startswith("sqlalchemy.orm.") for kind in unnamed):
            log.warning(_CANNOT_PIN_MODELS, self.name, name)
        else:
            log.warning(_CANNOT_PIN, self.name, name, unnamed[0].__qualname__)

    def _from_source(self, options: Source) -> Described:
        from paxos_ray.durable.source.releasing import SourceRelease

        deployment.check_class(self.cls, self.args, self.kwargs)
        release = SourceRelease(self.client, self.name, self.current)
        code, files = release.describe(self.cls, self.args, self.kwargs, options)
        return Described(code, files)

    def _for_source_group(self, options: Source) -> Described:
        """Choose the code for a group that is already deployed from source.

        The files of a program that predates the switch to source are unknown and must not be
        mistaken for a new release.
        """
        assert self.current is not None
        try:
            described = self._from_source(options)
        except InvalidArgument, InvalidClass:
            if (replaced := self._replaced_pickle()) is None:
                raise
            return replaced
        if described.code["fingerprint"] == self.current["fingerprint"]:
            return described
        replaced = self._replaced_pickle()
        if replaced is not None and not self._is_better_from_source(replaced.code):
            return replaced
        log.log(self._level, _CHOSEN, self.name, "as before")
        return described

    def _is_better_from_source(self, pickled: Code) -> bool:
        """Return whether this pickle was only a fallback for a script, which has no source."""
        return lacks_local_values(pickled) and not self._without_local_values(True, warns=False)

    def _replaced_source(self, current: SourceRecord) -> Described | None:
        """Return the code if the group previously ran it with a different file selection.

        With the current selection, an outdated program would be mistaken for a new release.
        """
        from paxos_ray.durable.source.releasing import SourceRelease

        assert self.current is not None
        release = SourceRelease(self.client, self.name, self.current)
        for include, exclude in self.current.get("selections", [])[:-1]:
            with suppress(InvalidArgument, InvalidClass, TooLarge):
                options = Source(include, exclude, current.shared)
                code, files = release.describe(
                    self.cls, self.args, self.kwargs, options, warns=False
                )
                if code["fingerprint"] in self.current["former"]:
                    # A new release may differ only in files that the earlier selection omits.
                    deployed = release.deployed
                    if any(deployed.get(name, own) != own for name, own in files.digests.items()):
                        return Described(code, files)
        return None

    def _replaced_pickle(self) -> Described | None:
        """Return the pickled code if the group previously ran it."""
        assert self.current is not None
        with suppress(InvalidClass, TooLarge):
            described = self._by_value(warns=False)
            arguments = self.cls, self.args, self.kwargs
            version = deployment.stored_version(self.current, described.code, *arguments)
            if version in self.current["former"]:
                log.log(
                    self._level,
                    "the actors %r ran this %s before they switched to source. If this program "
                    "is a new release, pass source=True",
                    self.name,
                    self.cls.__qualname__,
                )
                return described
        return None


def _has_unpicklable_records(cls: type) -> bool:
    """Return whether the code's dataclasses, models, enums or exceptions use unpicklable values."""
    for other in (*examine_class(cls)[1], *companion_classes(cls)):
        is_record = layout_of(other).form != "class" or issubclass(other, BaseException)
        if is_record and other not in cls.__mro__:
            try:
                pack_class(other, BytesIO())
            except Exception:  # noqa: BLE001 - pickling can raise anything
                return True
    return False
