"""Reads an earlier release's manual and examples, to tell which parts of its API they show."""

import re
from typing import Any

import yaml

from tests.released.installed import archived

FOR_CONTRIBUTORS = {"docs/architecture.md", "docs/formats.md", "docs/private-apis.md"}
"""The pages that describe internals."""

_CODE = re.compile(r"^ *```.*?^ *```|`[^`]+`|^::: \S+", re.M | re.S)
_REFERENCE = re.compile(r"^::: (\S+)\n((?: +.*\n)*)", re.M)
_IMPORT = re.compile(r"from (paxos_ray[\w.]*) import (\([^)]*\)|[\w, ]+)")


class Manual:
    """The README, the user documentation and the examples of a release."""

    def __init__(self, version: str) -> None:
        archive = archived(version, "README.md", "docs", "examples", "mkdocs.yml")
        texts = {
            name: archive.read(name).decode()
            for name in archive.namelist()
            if name.endswith((".md", ".py", ".yml")) and name not in FOR_CONTRIBUTORS
        }
        pages = "\n".join(text for name, text in texts.items() if name.endswith(".md"))
        examples = [text for name, text in texts.items() if re.match(r"examples/.*\.py$", name)]
        self._code = "\n".join([*_CODE.findall(pages), *examples])
        self._words = set(re.findall(r"\w+", self._code))
        self._filters = yaml.safe_load(re.findall(r"filters: (.*)", texts["mkdocs.yml"])[0])
        self._reference: dict[str, dict[str, Any]] = {
            name: yaml.safe_load(options)["options"] if options else {}
            for name, options in _REFERENCE.findall(pages)
        }

    def imported_names(self) -> set[str]:
        """The full names that the API reference lists, and that the code imports or calls."""
        names = {*self._reference, *re.findall(r"(?<![\w./])(paxos_ray(?:\.\w+)+)\(", self._code)}
        for module, imported in _IMPORT.findall(self._code):
            names |= {f"{module}.{name}" for name in re.findall(r"(\w+)(?: as \w+)?", imported)}
        return names

    def shown(self, surface: dict[str, Any]) -> dict[str, Any]:
        """Reduce a description from `surface.py` to the parts that this manual shows."""
        modules = {
            module: {name: each for name, each in names.items() if name in self._words}
            for module, names in surface["modules"].items()
        }
        classes = {
            key: {**each, "members": self._members(key, each)}
            for key, each in surface["classes"].items()
        }
        variables = [name for name in surface["variables"] if name in self._words]
        return {**surface, "modules": modules, "classes": classes, "variables": variables}

    def _members(self, key: str, described: dict[str, Any]) -> dict[str, Any]:
        """A class's members in the API reference, or else those that the manual mentions."""
        names = [*described["names"], key.replace(":", ".")]
        options = next((self._reference[name] for name in names if name in self._reference), None)

        def is_shown(member: str) -> bool:
            if member.startswith("__"):
                return True
            if options is None:
                return member in self._words
            if "members" in options:
                return member in options["members"]
            filters = options.get("filters", self._filters)
            return not any(re.search(each.removeprefix("!"), member) for each in filters)

        return {name: each for name, each in described["members"].items() if is_shown(name)}
