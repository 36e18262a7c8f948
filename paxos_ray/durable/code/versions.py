"""Tells which version of their code a program has for durable actors.

The fingerprint covers the class and all that it refers to directly, as in every release. Hosts also
run other code, the *parts*: see `reach`. Which of them a program has depends on what it has
imported, so two programs are compared only in those that both have. A version is known by its
fingerprint, with a suffix if an earlier version differs from it only in parts.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from hashlib import blake2b
from typing import Final

from paxos_ray.durable.data.deployment_fields import (
    INSTALLED_PART,
    Code,
    Deployment,
    Parts,
    source_of,
)

_SUFFIX: Final = "+"
_MAX_SELECTIONS: Final = 4


def version_of(current: Deployment, fingerprints: list[str], parts: Parts) -> str:
    """The stored version that has this code, else a new one. `fingerprints` are those that any
    release gives the class, the present one first."""
    recorded = current.get("parts by version", {})
    latest_first = [current["fingerprint"], *reversed(current["former"])]
    candidates = [version for version in latest_first if fingerprint_in(version) in fingerprints]
    if not candidates:
        return fingerprints[0]
    latest = candidates[0]
    is_current = latest == current["fingerprint"]
    changed = differences(recorded.get(latest, {}), parts) if is_current else set()
    for version in candidates:
        known = recorded.get(version, {})
        # An earlier version must have the changed parts, or it would match only by lacking them.
        if changed <= known.keys() and not differences(known, parts):
            return version
    if not is_current:
        return latest  # other parts do not make a class new that was replaced
    suffix = blake2b(repr(sorted(parts.items())).encode(), digest_size=8).hexdigest()
    return fingerprint_in(latest) + _SUFFIX + suffix


def has_more_parts(current: Deployment, code: Code) -> bool:
    """Whether code of the current version has parts that the deployment lacks."""
    known = current.get("parts by version", {}).get(current["fingerprint"], {})
    return not code["parts"].keys() <= known.keys()


def without_replaced_parts(current: Deployment, code: Code) -> Deployment:
    """The deployment without those parts of its version that this code has in another form. If such
    a part has its digest in its name, its earlier form then counts as new when it comes back."""
    recorded = current.get("parts by version", {})
    version = current["fingerprint"]
    parts = code["parts"]
    names = {_name_of_mark(each) for each in parts} - {None}
    known = recorded.get(version, {})
    replaced = {each for each in known.keys() - parts.keys() if _name_of_mark(each) in names}
    if not replaced:
        return current
    kept = {name: digest for name, digest in known.items() if name not in replaced}
    return {**current, "parts by version": {**recorded, version: kept}}


def resembles_former(current: Deployment, code: Code) -> bool:
    """Whether code differs only in its values from some that was replaced."""
    former_outlines = current.get("outlines", [])[:-1]
    return code["outlines"][-1] in former_outlines


def with_code(current: Deployment, code: Code) -> Deployment:
    """The deployment with this code. If the class is the same, it keeps the parts that only other
    programs have, or these programs would replace each other's hosts at every start."""
    new: Deployment = {**current, **code}
    earlier = [each for each in current.get("outlines", []) if each not in code["outlines"]]
    new["outlines"] = earlier + code["outlines"]
    if (source := source_of(code)) is not None:
        selection = [source.include, source.exclude]
        others = [each for each in current.get("selections", []) if each != selection]
        new["selections"] = [*others, selection][-_MAX_SELECTIONS:]
    version = code["fingerprint"]
    recorded = current.get("parts by version", {})
    parts = code["parts"]
    before = current.get("fingerprint", "")
    installed = {name: digest for name, digest in parts.items() if name.startswith(INSTALLED_PART)}
    if installed and before == version:  # runs may be pinned to a deployment that lacks it
        new["installed"] = {version: installed, **current.get("installed", {})}
    if fingerprint_in(before) == fingerprint_in(version) and current["python"] == code["python"]:
        parts = {**recorded.get(before, {}), **parts}
        names = {name for _, name, _ in code["companions"] + code["related"]}
        names.update(name for _, name in code["names"])
        new["companions"] = code["companions"] + _without(current["companions"], names)
        # A release before 0.8 leaves the `related` classes of the code that it replaces.
        if current.get("related to") == before:
            new["related"] = code["related"] + _without(current["related"], names)
    # Parts are needed only to tell versions of one class apart.
    needed = {fingerprint_in(each) for each in recorded if _SUFFIX in each}
    needed.add(fingerprint_in(version))
    kept = {each: _digests(recorded[each]) for each in recorded if fingerprint_in(each) in needed}
    new["parts by version"] = {**kept, version: parts}
    new["related to"] = version
    return new


def fingerprint_in(version: str) -> str:
    """A version without its suffix."""
    return version.partition(_SUFFIX)[0]


def differences(one: Mapping[str, str], other: Mapping[str, str]) -> set[str]:
    """The names of the parts that both have, with different digests."""
    return {name for name in one.keys() & other.keys() if one[name] != other[name]}


def _name_of_mark(part: str) -> str | None:
    """The class or the function of a part that has its digest in its name."""
    found = re.fullmatch(r"(.+) [0-9a-f]{16}", part)
    return None if found is None else found[1]


def _digests(parts: Parts) -> Parts:
    """Only the parts that can differ between versions: others have their digest in their name."""
    return {name: digest for name, digest in parts.items() if digest}


def _without(
    classes: Iterable[tuple[str, str, bytes]], names: set[str]
) -> list[tuple[str, str, bytes]]:
    return [(module, name, packed) for module, name, packed in classes if name not in names]
