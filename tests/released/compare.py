"""Compares the API of an earlier release with the present one, and finds changes that break
programs.

Additional names, arguments with defaults, fields and keys break nothing. Each breaking change is
described as a program would notice it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

Described = dict[str, Any]

LISTS = {
    "variables": "the environment variable {} is not looked at any more",
    "exits": "no command says that it exits with {} any more",
}

POSITIONAL = ("positional_only", "positional_or_keyword")
NAMED = ("positional_or_keyword", "keyword_only")


class Comparison:
    """Two surfaces, as `surface.py` describes them."""

    def __init__(self, old: Described, new: Described) -> None:
        self._old, self._new = old, new
        self._seen: set[tuple[str, str]] = set()

    def breaks(self) -> list[str]:
        """One sentence for each change that breaks a program of the old release."""
        return list(dict.fromkeys(self._breaks()))

    def _breaks(self) -> Iterator[str]:
        for module, names in self._old["modules"].items():
            present = self._new["modules"].get(module, {})
            for name, old in names.items():
                where = f"{module}.{name}".rstrip(".")
                if name not in present:
                    yield f"`{where}` is gone: importing it fails"
                else:
                    yield from self._object(where, old, present[name])
        for name, old in self._old["commands"].items():
            yield from command(name, old, self._new["commands"].get(name))
        for part, what in LISTS.items():
            for each in self._old[part]:
                if each not in self._new[part]:
                    yield what.format(each)

    def _object(self, where: str, old: Described, new: Described) -> Iterator[str]:
        kinds = old["is"], new["is"]
        if kinds[0] != kinds[1]:
            yield f"`{where}` was a {kinds[0]} and is a {kinds[1]}"
        elif old["is"] in ("function", "method"):
            yield from arguments(where, old["arguments"], new["arguments"])
            if old.get("async", False) != new.get("async", False):
                yield f"`{where}(…)` needs {'no' if old['async'] else 'an'} await now"
        elif "of" in old and (gone := [each for each in old["of"] if each not in new["of"]]):
            yield f"`{where}` does not allow {gone} any more"
        elif "value" in old:
            yield from value(f"`{where}`", old["value"], new.get("value"))
        yield from self._classes(where, old.get("class", ()), new.get("class", ()))

    def _classes(self, where: str, old: list[str], new: list[str]) -> Iterator[str]:
        """For each old class of a value or of a result, there must be a present one that offers as
        much."""
        for key in old:
            if key in new or len(new) == 1:
                yield from self._class(where, key, key if key in new else new[0])
            elif not any(not list(self._class(where, key, each)) for each in new):
                yield f"`{where}` gives no {key.rpartition(':')[2]} any more"

    def _class(self, where: str, old_key: str, new_key: str) -> Iterator[str]:
        if (old_key, new_key) in self._seen:
            return
        self._seen.add((old_key, new_key))
        old, new = self._old["classes"][old_key], self._new["classes"][new_key]
        where = next(iter(old["names"]), where)
        for base in old["bases"]:
            if base not in new["bases"] and base not in new["names"]:
                what = (
                    f"{'except' if 'builtins.Exception' in old['bases'] else 'isinstance'} {base}"
                )
                yield f"`{where}` is no `{base}` any more: `{what}` misses it"
        if old["hashable"] and not new["hashable"]:
            yield f"`{where}` cannot be the key of a dict any more"
        if old["construct"] is not None:
            yield from arguments(where, old["construct"], new["construct"] or [])
        yield from fields(where, old["fields"], new["fields"])
        for name, member in old["members"].items():
            whole = f"{where}.{name}"
            if name not in new["members"]:
                yield f"`{whole}` is gone: AttributeError"
            else:
                yield from self._object(whole, member, new["members"][name])


def arguments(where: str, old: list[Described], new: list[Described]) -> Iterator[str]:
    """Compare arguments. Every call that was valid must still be valid, and mean the same."""
    by_name = {each["name"]: each for each in new}
    kinds = {each["kind"] for each in new}
    places = [each for each in new if each["kind"] in POSITIONAL]
    for place, argument in enumerate(old):
        name, kind = argument["name"], argument["kind"]
        if kind.startswith("var_"):
            if kind not in kinds:
                more = "further" if kind == "var_positional" else "further named"
                yield f"`{where}` takes no {more} arguments any more"
            continue
        if kind in POSITIONAL:
            there = places[place] if place < len(places) else None
            moved = there is None or (kind != "positional_only" and there["name"] != name)
            if moved and not (there is None and "var_positional" in kinds):
                yield f"`{where}`: {name!r} is not argument {place + 1} any more"
        if kind in NAMED:
            there = by_name.get(name)
            if there is None and "var_keyword" not in kinds:
                yield f"`{where}({name}=…)`: there is no such argument any more"
            elif there is not None and there["kind"] not in NAMED:
                yield f"`{where}({name}=…)`: it cannot be given by name any more"
        if there is not None and "default" in argument:
            if "default" not in there:
                yield f"`{where}`: {name!r} must be given now"
            else:
                default = f"the default of `{where}({name}=…)`"
                yield from value(default, argument["default"], there["default"])
    known = {each["name"] for each in old} | {each["name"] for each in places[: len(old)]}
    for each in new:
        if (
            each["name"] not in known
            and "default" not in each
            and each["kind"] in (*POSITIONAL, *NAMED)
        ):
            yield f"`{where}`: a new argument, {each['name']!r}, must be given"


def value(where: str, old: Any, new: Any) -> Iterator[str]:
    """Compare constants or defaults. A collection must still contain all its old elements."""
    if isinstance(old, dict) and isinstance(new, dict):
        for key, part in old.items():
            if key not in new:
                yield f"{where} has no {key!r} any more"
            else:
                yield from value(f"{where}, {key!r},", part, new[key])
    elif isinstance(old, list) and isinstance(new, list):
        if gone := [part for part in old if part not in new]:
            yield f"{where} has no {gone} any more"
    elif old != new or type(old) is not type(new):
        yield f"{where} is {new!r}, and was {old!r}"


def fields(where: str, old: Described | None, new: Described | None) -> Iterator[str]:
    """Compare fields. Named tuples must not get new ones, since programs unpack them; other classes
    only at the end."""
    if old is None:
        return
    if new is None or old["of"] != new["of"]:
        yield f"`{where}` is no {old['of']} any more"
    elif isinstance(old["names"], dict):
        yield from value(f"`{where}`", old["names"], new["names"])
    elif old["of"] == "tuple" and old["names"] != new["names"]:
        yield f"`{where}` is unpacked into {', '.join(new['names'])}, not {', '.join(old['names'])}"
    elif new["names"][: len(old["names"])] != old["names"]:
        yield f"`{where}` begins with the fields {', '.join(old['names'])} no more"


def command(name: str, old: Described, new: Described | None) -> Iterator[str]:
    """Compare the options and arguments of a command. Every command line that was valid must still
    be valid, and mean the same."""
    if new is None:
        yield f"there is no command `{name}` any more"
        return
    for place, there in enumerate(new["arguments"]):
        if place >= len(old["arguments"]):
            if there["required"]:
                yield f"`{name}` needs a further argument, {there['name']}"
        else:
            yield from _parameter(f"{name} {there['name'].upper()}", old["arguments"][place], there)
    if len(new["arguments"]) < len(old["arguments"]):
        yield f"`{name}` takes only {len(new['arguments'])} arguments"
    for option, was in old["options"].items():
        if option not in new["options"]:
            yield f"`{name} {option}`: no such option"
        else:
            yield from _parameter(f"{name} {option}", was, new["options"][option])
    for option, there in new["options"].items():
        if there["required"] and option not in old["options"]:
            yield f"`{name}` needs {option} now"


def _parameter(where: str, old: Described, new: Described) -> Iterator[str]:
    if new["required"] and not old["required"]:
        yield f"`{where}` must be given now"
    if new["flag"] != old["flag"]:
        yield f"`{where}` {'takes no' if new['flag'] else 'needs a'} value now"
    if old["many"] and not new["many"]:
        yield f"`{where}` cannot be given several times any more"
    if new["least"] is not None and (old["least"] is None or new["least"] > old["least"]):
        yield f"`{where}` must be at least {new['least']} now"
    if new["most"] is not None and (old["most"] is None or new["most"] < old["most"]):
        yield f"`{where}` may be {new['most']} at most now"
    yield from value(f"the default of `{where}`", old["default"], new["default"])


BY_TIMING = {
    "reads_per_s": ("NoneType", "float"),
    "citizens[].checkpoint": ("NoneType", "str"),
    "citizens[].sync_s": ("NoneType", "float"),  # None until the first measurement
    "survivors[].registered": ("NoneType", "str"),  # an entry is about to be committed
    "events[].pause_s": ("NoneType", "float"),  # a citizen was suspected on a busy machine
    "events[].role": ("NoneType", "str"),
}
"""The keys that have had either type in every release, depending on the moment."""


def outcome(name: str, old: Described, new: Described) -> Iterator[str]:
    """Compare the exit code and the JSON output of a command."""
    if new["code"] != old["code"]:
        yield f"`paxos-ray {name}` exits with {new['code']}, and did with {old['code']}"
        return
    for key, types in old["keys"].items():
        known = {*types, *(["int"] if "float" in types else []), *BY_TIMING.get(key, ())}
        if key not in new["keys"]:
            yield f"`paxos-ray {name} --json` has no {key} any more"
        elif other := set(new["keys"][key]) - known:
            was = " or ".join(types)
            yield f"`paxos-ray {name} --json`: {key} is {' or '.join(other)}, and was {was}"
