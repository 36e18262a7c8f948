"""Generates the files that `importlib.metadata` reads a deployed application's version from."""

import json
import re
from collections.abc import Mapping
from contextlib import suppress
from importlib.metadata import Distribution, distributions
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

from paxos_ray.durable.source.pieces import SourceFiles
from paxos_ray.machines.user_code.applications import module_of
from paxos_ray.machines.user_code.user_modules import is_on_every_node

_READS_METADATA: Final = re.compile(
    rb"importlib[._]metadata|from importlib import [\w\s,(]*\bmetadata\b|pkg_resources"
)
_LEFT_OUT: Final = re.compile(r"^(Description:|Requires-Dist:.*@).*\n([ \t].*\n)*", re.MULTILINE)
"""Headers to omit: a README edit is not new code, and a requirement URL can hold a password."""


def metadata_files(files: SourceFiles, paths: Mapping[str, Path]) -> dict[str, bytes]:
    """Build a `.dist-info` directory for each installed distribution that owns some files.

    An application that does not read metadata gets none, because a version bump would then count as
    new code.
    """
    modules = {name: paths[name] for name in files.contents if module_of(name)}
    if not any(_READS_METADATA.search(files.contents[name]) for name in modules):
        return {}
    made: dict[str, bytes] = {}
    seen = set()
    for distribution in distributions():
        with suppress(OSError, ValueError):  # an unrelated package may be corrupted
            headers = _headers_of(distribution)
            name = _normalized_name(headers)
            if name and name not in seen and not is_on_every_node(name):
                seen.add(name)  # Python also uses the first match
                made |= _folder_of(distribution, name, headers, modules)
    return made


def _folder_of(
    distribution: Distribution, name: str, headers: str, modules: Mapping[str, Path]
) -> dict[str, bytes]:
    packages = _packages_of(distribution, name, modules)
    texts = {
        "METADATA": _LEFT_OUT.sub("", headers),
        "top_level.txt": "".join(f"{package}\n" for package in sorted(packages)),
        # This directory shadows the one from any installation on the node.
        "entry_points.txt": distribution.read_text("entry_points.txt"),
    }
    return {
        f"{name}.dist-info/{n}": text.encode() for n, text in texts.items() if packages and text
    }


def _headers_of(distribution: Distribution) -> str:
    text = distribution.read_text("METADATA") or distribution.read_text("PKG-INFO") or ""
    return text.partition("\n\n")[0].rstrip("\n") + "\n"


def _normalized_name(headers: str) -> str:
    found = re.search(r"^Name: *([\w.-]+)", headers, re.MULTILINE)
    return re.sub(r"[-_.]+", "_", found[1]).lower() if found else ""


def _packages_of(distribution: Distribution, name: str, modules: Mapping[str, Path]) -> set[str]:
    """Return the top-level packages of the modules that belong to a distribution."""
    record = distribution.read_text("RECORD")
    recorded = {line.partition(",")[0] for line in (record or "").splitlines()}
    declared = "" if record else distribution.read_text("top_level.txt") or ""
    named = {name, *declared.split()}
    project = _editable_folder(distribution)
    packages = set()
    for file, path in modules.items():
        package = re.split(r"[/.]", file)[0]
        is_in_project = project is not None and path.resolve().is_relative_to(project)
        if file in recorded or package in named or is_in_project:
            packages.add(package)
    return packages


def _editable_folder(distribution: Distribution) -> Path | None:
    """Return an editable install's project directory. See PEP 610.

    The `RECORD` of such an install does not list the project's files.
    """
    match json.loads(distribution.read_text("direct_url.json") or "null"):
        case {"url": str(url), "dir_info": {"editable": True}}:
            return Path(unquote(urlsplit(url).path)).resolve()
    return None
