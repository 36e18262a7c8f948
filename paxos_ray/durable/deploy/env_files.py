"""Reads the hosts' environment variables from `.env` files.

Errors and warnings refer to lines by number, since any part of a line may be a secret.
"""

import codecs
import os
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from io import StringIO
from typing import Any, Final, NamedTuple

from paxos_ray.machines.user_code.applications import without_inputs
from paxos_ray.system.logs import log
from paxos_ray.system.process_changes import set_variables
from paxos_ray.wire.environments import without_values
from paxos_ray.wire.errors import InvalidArgument

MAX_FILE_BYTES: Final = 1 << 20

MAX_VARIABLES_BYTES: Final = 64 << 10
"""Ray passes all variables in one command-line argument, which Linux caps at twice this size."""

_ENCODINGS: Final = {
    codecs.BOM_UTF32_LE: "utf-32",  # first, since it starts with the UTF-16 BOM
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}
_NAME: Final = re.compile(r"[\w.-]+")
_NO_TEXT: Final = re.compile("[\0\udc80-\udcff]")


@dataclass(frozen=True, slots=True)
class Variables:
    """The hosts' variable `values`, by name, and the contents of the `files` they came from."""

    values: Mapping[str, str] = field(repr=False)
    files: Sequence[bytes] = field(repr=False)

    @contextmanager
    def applied(self) -> Iterator[None]:
        """Set the variables in this process for the duration of the `with` block."""
        with ExitStack() as stack:
            set_variables(self.values, until=stack)
            yield

    def redact(self, text: str) -> str:
        """Replace the variables' values in an error message with their names."""
        return without_values(without_inputs(text), self.values.items())


class _Line(NamedTuple):
    """A `name` and its `value` before interpolation. The value is None if there is no `=`."""

    place: str
    name: str
    value: str | None


def checked_paths(paths: object) -> list[str]:
    """Return the paths in the `env_file` option. Raises `InvalidArgument`."""
    listed: Sequence[Any] = paths if isinstance(paths, list | tuple) else [paths]
    if not all(isinstance(each, str | os.PathLike) for each in listed):
        raise InvalidArgument("env_file must be the path of a file, or a list of paths")
    return list(map(os.fsdecode, listed))


def read_variables(paths: Sequence[str], overrides: Mapping[str, str]) -> Variables:
    """Read and merge the variables from env files.

    Later files take precedence over earlier ones, and `overrides` over all files. Raises
    `InvalidArgument`.
    """
    values = dict(overrides)
    contents = [_read(path) for path in paths]
    for path, content in zip(paths, contents, strict=True):
        for line in _lines(path, content):
            if line.name in overrides:
                continue
            if (value := _value_of(line, {**os.environ, **values})) is not None:
                _check_encodable(line, value)
                values[line.name] = value
    size = sum(len(os.fsencode(name + value)) for name, value in values.items())
    if paths and size > MAX_VARIABLES_BYTES:
        raise InvalidArgument(
            f"the variables total {size:,} bytes, and the limit is {MAX_VARIABLES_BYTES:,}: put "
            "large values in files on the nodes"
        )
    return Variables(values, contents)


def names_in(path: str) -> set[str]:
    """Return the names that have a value on a file's valid lines. Raises `InvalidArgument`."""
    from dotenv.parser import parse_stream  # imported lazily: most programs have no env file

    bindings = parse_stream(_stream(path, _read(path)))
    # The last line of a Base64-encoded key looks like a name with the value "=".
    return {each.key for each in bindings if each.key and (each.value or "").strip("=")}


def _check_encodable(line: _Line, value: str) -> None:
    try:
        os.fsencode(line.name + value)
    except UnicodeEncodeError:
        raise InvalidArgument(
            f"{line.place} contains a character that this process cannot put in an environment "
            f"variable, because its locale uses {sys.getfilesystemencoding()}. Start it with "
            "PYTHONUTF8=1 or LC_ALL=C.UTF-8"
        ) from None


def _read(path: str) -> bytes:
    try:
        with open(os.path.expanduser(path), "rb") as file:
            content = file.read(MAX_FILE_BYTES + 1)
    except (OSError, ValueError) as error:
        if "=" in path:
            raise InvalidArgument("pass the path of an env file, not its variables") from None
        why = getattr(error, "strerror", None) or error
        raise InvalidArgument(f"the env file {path!r} cannot be read: {why}") from None
    if len(content) > MAX_FILE_BYTES:
        raise InvalidArgument(f"the env file {path!r} is larger than {MAX_FILE_BYTES >> 20} MiB")
    return content


def _stream(path: str, content: bytes) -> StringIO:
    marked = (name for mark, name in _ENCODINGS.items() if content.startswith(mark))
    try:
        # A comment may be in any encoding.
        text = content.decode(next(marked, "utf-8-sig"), "surrogateescape")
    except UnicodeError:
        raise InvalidArgument(f"the env file {path!r} is damaged: save it as UTF-8") from None
    return StringIO(text, newline=None)


def _lines(path: str, content: bytes) -> Iterator[_Line]:
    from dotenv.parser import parse_stream

    number = 1
    for binding in parse_stream(_stream(path, content)):
        text = binding.original.string
        blank_lines = text.removesuffix(text.lstrip()).count("\n")
        place = f"line {number + blank_lines} of the env file {path!r}"
        number += text.count("\n")
        if _NO_TEXT.search(text if binding.error else f"{binding.key}{binding.value}"):
            raise InvalidArgument(f"{place} is not UTF-8: save the file in that encoding")
        if binding.error or (binding.key is not None and not _NAME.fullmatch(binding.key)):
            raise InvalidArgument(
                f"{place} is not NAME=VALUE. A value with several lines needs quotes around it"
            )
        if binding.key is not None:
            yield _Line(place, binding.key, binding.value)


def _value_of(line: _Line, known: Mapping[str, str]) -> str | None:
    """Return the value that the application would see if it loaded the file here itself."""
    from dotenv.variables import Variable, parse_variables

    if line.value is None:
        if line.name not in known:
            log.warning("%s is left out: it has no value, and none is set here", line.place)
        return known.get(line.name)
    parts = list(parse_variables(line.value))
    needed = [each.name for each in parts if isinstance(each, Variable) and each.default is None]
    if not all(name in known for name in needed):
        log.warning("%s has a ${…} that is not set, which expands to an empty string", line.place)
    return "".join(part.resolve(known) for part in parts)
