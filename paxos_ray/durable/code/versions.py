"""Determines which version of a group's code a program has.

As in every release, the fingerprint covers the class and everything it refers to directly. Hosts
also run other code, called *parts* (see `reach`). A program's parts depend on what it has imported,
so two programs are compared only on the parts they have in common. A version is identified by its
fingerprint, plus a suffix if it differs from an earlier version only in its parts.
"""

import re
from collections.abc import Iterable, Mapping
from hashlib import blake2b
from typing import Final

from paxos_ray.durable.data.deployment_fields import (
    ANY_PYTHON,
    INSTALLED_PART,
    Code,
    Deployment,
    Migration,
    Parts,
    source_of,
)
from paxos_ray.machines.user_code.old_formats.bare_code import missing_functions
from paxos_ray.machines.user_code.stored_code import PYTHON

_SUFFIX: Final = "+"
_MAX_SELECTIONS: Final = 4


def version_of(current: Deployment, fingerprints: list[str], parts: Parts) -> str:
    """Return the stored version that matches this code, or else a new version.

    `fingerprints` lists the class's fingerprints as computed by every release, starting with the
    current one.
    """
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
        # An earlier version must include the changed parts, or it would match just by omitting
        # them.
        if changed <= known.keys() and not differences(known, parts):
            return version
    if not is_current:
        return latest  # different parts do not make a superseded class new
    suffix = blake2b(repr(sorted(parts.items())).encode(), digest_size=8).hexdigest()
    return fingerprint_in(latest) + _SUFFIX + suffix


def has_more_parts(current: Deployment, code: Code) -> bool:
    """Return whether code of the current version has parts missing from the deployment."""
    known = current.get("parts by version", {}).get(current["fingerprint"], {})
    return not code["parts"].keys() <= known.keys()


def without_replaced_parts(current: Deployment, code: Code) -> Deployment:
    """Return the deployment without the current version's parts that `code` has changed.

    If such a part has its digest in its name, reverting to its earlier form then counts as a
    change.
    """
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
    """Return whether code differs from a superseded version only in its values."""
    former_outlines = current.get("outlines", [])[:-1]
    return code["outlines"][-1] in former_outlines


def with_code(current: Deployment, code: Code) -> Deployment:
    """Return the deployment updated with `code`.

    If the class is unchanged, parts that only other programs have are kept. Otherwise those
    programs would replace each other's hosts on every start.
    """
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
    if installed and before == version:  # runs may be pinned to a deployment without this digest
        new["installed"] = {version: installed, **current.get("installed", {})}
    if fingerprint_in(before) == fingerprint_in(version) and current["python"] == code["python"]:
        parts = {**recorded.get(before, {}), **parts}
        names = {name for _, name, _ in code["companions"] + code["related"]}
        names.update(name for _, name in code["names"])
        new["companions"] = code["companions"] + _without(current["companions"], names)
        # Releases before 0.8 left behind the `related` classes of the code they replaced.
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
    """Return a version without its suffix."""
    return version.partition(_SUFFIX)[0]


def differences(one: Mapping[str, str], other: Mapping[str, str]) -> set[str]:
    """Return the names of the common parts whose digests differ."""
    return {name for name in one.keys() & other.keys() if one[name] != other[name]}


def _name_of_mark(part: str) -> str | None:
    """Return the class or function name of a part that has its digest in its name."""
    found = re.fullmatch(r"(.+) [0-9a-f]{16}", part)
    return None if found is None else found[1]


def _digests(parts: Parts) -> Parts:
    """Return the parts that can differ between versions. The rest are named by digest."""
    return {name: digest for name, digest in parts.items() if digest}


def _without(
    classes: Iterable[tuple[str, str, bytes]], names: set[str]
) -> list[tuple[str, str, bytes]]:
    return [(module, name, packed) for module, name, packed in classes if name not in names]


def can_run(code: Code) -> bool:
    """Return whether a deployment is from this Python or from source, or has all its text."""
    return code["python"] == PYTHON or not missing_functions(code["code"])


def can_run_migration(migration: Migration) -> bool:
    """Return whether a migration is from this Python, or has all its text."""
    if migration.python in (PYTHON, ANY_PYTHON):
        return True
    from paxos_ray.machines.user_code.text_loading import TextMigration

    text = TextMigration.parse(migration.packed)
    return not missing_functions(migration.packed if text is None else text.pickled)
