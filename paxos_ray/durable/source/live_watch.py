"""Warns when versions mix in a live module in a way that `live_modules` could not foresee."""

import logging
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from paxos_ray.durable.source.changed_files import was_edited_since_import
from paxos_ray.durable.source.held_code import code_held_by
from paxos_ray.durable.source.live_modules import ModuleChoice
from paxos_ray.durable.source.pieces import SourceFiles, module_of
from paxos_ray.machines.pickling.applications import with_ordinary_names

log = logging.getLogger("paxos_ray")

_HELD_WARNING: Final = (
    "%s.%s holds the %s %s.%s, and both the current and a stored version of %r use that variable, "
    "so runs may execute the other version's code. To give each version its own copy, edit %s (a "
    "comment is enough) and restart the program"
)
_EDIT_WARNING: Final = (
    "%s was edited after this program started and before it was first imported, so the pinned runs "
    "of %r may execute the edited code. Restart the program to give them their stored file"
)


class LiveWatch:
    """Watches the live modules of a group's `stored` version. Not thread-safe."""

    def __init__(self, group: str, stored: SourceFiles, choice: ModuleChoice) -> None:
        self._group = group
        self._reimported = frozenset(choice.reimported)
        self._ignored = {module: set(names) for module, names in choice.imported_names.items()}
        self._unimported = {
            module: content
            for name, content in stored.contents.items()
            if (module := module_of(name)) and module in choice.live and module not in sys.modules
        }

    def check(self) -> None:
        """Log each problem that has not been reported yet."""
        self._check_variables()
        self._check_late_imports()

    def _check_variables(self) -> None:
        for holder, ignored in self._ignored.items():
            for variable, module, name in code_held_by(holder, self._reimported, ignored):
                ignored.add(variable)
                ordinary = with_ordinary_names(module)
                age = "current" if module == ordinary else "stored"
                log.warning(
                    _HELD_WARNING, holder, variable, age, ordinary, name, self._group, holder
                )

    def _check_late_imports(self) -> None:
        for name in list(self._unimported):
            if (module := sys.modules.get(name)) is None:
                continue
            content = self._unimported.pop(name)
            path = Path(getattr(module, "__file__", None) or "")
            with suppress(OSError):
                if path.read_bytes() != content and not was_edited_since_import(module, path):
                    log.warning(_EDIT_WARNING, name, self._group)
