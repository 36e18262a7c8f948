"""Parse user-supplied paths and URLs consistently for all arguments and options."""

import os
import re
from pathlib import Path
from urllib.parse import unquote, urlsplit

from paxos_ray.wire.errors import InvalidArgument
from paxos_ray.wire.urls import redact_url

PathName = str | os.PathLike[str]
"""A user-supplied path or URL."""

_SCHEME = re.compile(r"[A-Za-z][\w+.-]+:/")  # `Path` collapses the two slashes in `s3://bucket`

_RAY_TEMPORARY = re.compile(
    r"/runtime_resources/(working_dir|py_modules)_files/"
    r"|/session_\d{4}-\d\d-\d\d_[\d_-]+/artifacts/"
)
"""Matches Ray's copies of a `working_dir` and Tune's trial working directories."""


def is_url(text: str) -> bool:
    """Return whether a string names a remote location. `file:` URLs count as paths."""
    return "://" in text and not text.startswith(("file:", "/"))


def local_path(place: object, what: str = "the path") -> Path:
    """Convert a user-supplied `str`, `os.PathLike` or `file:` URL to a path.

    A leading `~` expands to the home directory. Relative paths stay relative, and symlinks are not
    resolved.

    Any other input raises `InvalidArgument`, using `what` as the argument's name.
    """
    text = _text_of(place)
    if not text or "\0" in text:
        raise InvalidArgument(f"{what} must be a path, as str or Path, not {_quoted(place)}")
    if text.startswith("file:"):
        text = _path_in(text, what)
    elif is_url(text) or _SCHEME.match(text):
        raise InvalidArgument(f"{what} must be a path on a disk, not the URL {_quoted(text)}")
    if text.startswith("~"):
        text = os.path.expanduser(text)
        if text.startswith("~") and not os.path.lexists(text.partition("/")[0]):
            raise InvalidArgument(f"{what} {text!r} begins with an unknown home directory")
    path = Path(text)
    # `Path` drops the dot from `./~`, which would change the meaning if the result were parsed
    # again.
    return path.absolute() if re.match(r"~|[^/]*:", str(path)) else path


def _quoted(place: object) -> str:
    """Format a user's argument for an error message, without credentials."""
    return repr(redact_url(place)) if isinstance(place, str) else redact_url(repr(place))


def _text_of(place: object) -> str:
    """Convert a path or URL to a plain `str`, or return "" if it is neither."""
    return str.__str__(os.fsdecode(place)) if isinstance(place, str | os.PathLike) else ""


def _path_in(url: str, argument: str) -> str:
    """Extract the path from a `file:` URL.

    Raises `InvalidArgument` if any part of the URL would be ignored.
    """
    if not re.fullmatch(r"file:(//(localhost)?(?=/)|(?!//))[^?#]+", url) or "%00" in url:
        raise InvalidArgument(
            f"{argument} {_quoted(url)} is not a valid file URL: write file:///absolute/path, or "
            "the path itself"
        )
    return unquote(urlsplit(url).path, errors="surrogateescape")


def url_of(place: object, argument: str = "a backup") -> str:
    """Convert a user-supplied location to a URL or absolute path. See `local_path`.

    A trailing slash is preserved. Raises `InvalidArgument`, using `argument` as the name.
    """
    text = _text_of(place)
    if is_url(text):
        return text
    if not text:
        raise InvalidArgument(
            f"{argument} must be a path or a URL, as str or Path, not {_quoted(place)}"
        )
    if _SCHEME.match(text) and not text.startswith("file:"):
        advice = "pass URLs as str, not as Path"
        if isinstance(place, str):
            advice = f"start it with {text.partition(':')[0]}://"
        raise InvalidArgument(f"{argument} {_quoted(text)} is a URL with a slash missing: {advice}")
    return str(local_path(text, argument).absolute()) + ("/" if text.endswith("/") else "")


def is_same(one: str, other: str) -> bool:
    """Return whether two `url_of` results are the same location, following symlinks."""
    if is_url(one) or is_url(other):
        return one.rstrip("/") == other.rstrip("/")
    return os.path.realpath(one) == os.path.realpath(other)


def check_lasting(place: str, argument: str) -> None:
    """Raise `InvalidArgument` if an absolute path is in a Ray job or trial directory.

    URLs are always accepted.
    """
    if not is_url(place) and any(
        _RAY_TEMPORARY.search(f"{path}/") for path in (place, os.path.realpath(place))
    ):
        raise InvalidArgument(
            f"{argument} {place} is in Ray's temporary working directory for this job or trial, "
            "where the next one will not find it: pass an absolute path outside it, and move any "
            "existing files"
        )
