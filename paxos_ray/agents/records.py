"""The format in which a step records a tool's or model's result.

Pydantic AI's JSON form stays readable across its releases and changes to the user's classes, but it
turns a date into a string and a Pydantic model into a dict. Such values are therefore also pickled.
Replay uses a pickle only if its value still serializes to the recorded JSON, so the model always
sees the same input.
"""

import json
import logging
import pickle
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from copy import copy
from dataclasses import fields, is_dataclass
from functools import reduce
from importlib import import_module
from io import BytesIO
from operator import getitem
from typing import Any, Final, NotRequired, TypedDict

from pydantic import BaseModel, ConfigDict, Secret, SecretBytes, SecretStr, TypeAdapter
from pydantic_ai import BinaryContent
from pydantic_ai import durable_exec as engine
from pydantic_ai.messages import is_multi_modal_content

import paxos_ray

log = logging.getLogger("paxos_ray")

FORMAT: Final = 2

_FOR_MODELS: Final = TypeAdapter[Any](Any, config=ConfigDict(ser_json_bytes="base64"))
_ATOMS: Final = frozenset((str, int, bool, type(None)))
_VERSION_PACKAGE: Final = re.compile(r"^_paxos_ray_\w+\.")
"""The prefix of an earlier version's modules. Imports find them without it."""

type Path = tuple[str | int, ...]
"""The fields, keys and indexes that lead from a result to one of its parts."""

type ClassRow = tuple[type | tuple[str, str], list[str]]
"""A class (or its module and name, if importable) and its field names."""


class Original(TypedDict):
    """The pickled part of a result at `path`.

    `pickle` refers to `classes` by index, starting at 0. It refers to the contents of the files in
    the JSON form as -1, -2 and so on.
    """

    path: Path
    pickle: bytes
    classes: list[ClassRow]


class Record(TypedDict):
    """A step's recorded result.

    Attributes:
        result: The result in Pydantic AI's JSON form.
        usage: The usage that a tool added.
        format: The format version. A record without originals has format 1.
        originals: Pickles of the parts that the JSON form changes.
    """

    result: object
    usage: NotRequired[object]
    format: NotRequired[int]
    originals: NotRequired[list[Original]]


def record_of(result: Any, codec: engine.ResultCodec[Any], is_of_tool: bool) -> Record:
    """Build a result's record. Raises `DoNotRetry` if a model could not read it."""
    record: Record = {"result": codec.dump(_serialized_for_model(result) if is_of_tool else result)}
    originals = []
    loaded = codec.load(record["result"])
    for path, value in _differences(result, loaded, ()):
        try:
            originals.append(_pickled(path, value, reduce(_part, path, loaded)))
        except Exception:  # noqa: BLE001 - pickling can raise anything
            _json_form(value)  # only the JSON form will be stored, so it must exist
    if originals:
        record["format"] = FORMAT
        record["originals"] = originals
    return record


def result_of(record: Record, codec: engine.ResultCodec[Any], label: str) -> Any:
    """Restore the result that `record_of` recorded. `label` names the step in warnings."""
    result = codec.load(record["result"])
    for original in record.get("originals", ()) if record.get("format") == FORMAT else ():
        try:
            _restore(result, original)
        except Exception as error:  # noqa: BLE001 - unpickling can raise anything
            run = paxos_ray.context(paxos_ray.RunContext).run_id
            log.warning("run %r is using the result of %s in its JSON form: %s", run, label, error)
    return result


# -- the JSON form ----------------------------------------------------------------------------


def _json_form(value: Any, fallback: Callable[[Any], Any] | None = None) -> Any:
    """Serialize a value the way Pydantic AI does for a model. Raises `DoNotRetry`."""
    try:
        return _FOR_MODELS.dump_python(value, mode="json", by_alias=True, fallback=fallback)
    except (TypeError, ValueError) as error:
        raise paxos_ray.DoNotRetry(f"the result has no JSON form: {error}") from error


def _omit(_: object) -> None:
    """Omit a value that has no JSON form. Models never read metadata."""


def _serialized_for_model(result: Any) -> Any:
    """Copy a tool result or its `ToolReturn`, serializing user values as for a model.

    Pydantic AI's codec would ignore aliases and reject binary data.
    """
    result = copy(result)
    for name, fallback in (("result", None), ("return_value", None), ("metadata", _omit)):
        if (value := getattr(result, name, None)) is not None:
            is_wrapper = name == "result" and hasattr(value, "return_value") and _is_own(value)
            setattr(
                result,
                name,
                _serialized_for_model(value) if is_wrapper else _with_files(value, fallback),
            )
    return result


def _with_files(value: Any, fallback: Callable[[Any], Any] | None) -> Any:
    """Return a value's JSON form, leaving files for Pydantic AI to record itself."""
    if not _has(value, is_multi_modal_content):
        return _json_form(value, fallback)
    if isinstance(value, dict):
        return {key: _with_files(each, fallback) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [_with_files(each, fallback) for each in value]
    return value


def _canonical_json(value: Any) -> str:
    """Return a value's JSON in canonical order, since set order varies by process."""

    def text(form: Any) -> str:
        if isinstance(form, dict):
            form = [f"{json.dumps(key)}:{text(each)}" for key, each in form.items()]
            return f"{{{','.join(sorted(form))}}}"
        if isinstance(form, list):
            return f"[{','.join(sorted(map(text, form)))}]"
        return json.dumps(form)

    return text(_json_form(value, _omit))


# -- what that form changes -------------------------------------------------------------------


def _is_own(value: object) -> bool:
    """Return whether a value is a Pydantic AI dataclass, such as a message or file."""
    return is_dataclass(type(value)) and type(value).__module__.startswith("pydantic_ai.")


def _has(value: Any, is_wanted: Callable[[Any], bool]) -> bool:
    if type(value) in _ATOMS:
        return False
    if isinstance(value, dict | list | tuple):
        parts = value.values() if isinstance(value, dict) else value
        return any(_has(each, is_wanted) for each in parts)
    return is_wanted(value)


def _differences(value: Any, loaded: Any, path: Path) -> Iterator[tuple[Path, Any]]:
    """Yield the parts of `value` that differ in `loaded`, its JSON round trip.

    Where possible, the parts exclude Pydantic AI objects, whose pickles may not load in its next
    release.
    """
    keys: list[Any]
    if _is_own(value) and type(loaded) is type(value):
        # The library's bookkeeping, which comparisons ignore, is left to its codec.
        keys = [each.name for each in fields(value) if each.compare and each.name[0].isalpha()]
    elif _has(value, _is_own) and _has_same_keys(value, loaded):
        keys = list(value if type(value) is dict else range(len(value)))
    else:
        if not _is_same(value, loaded):
            yield path, value
        return
    for key in keys:
        yield from _differences(_part(value, key), _part(loaded, key), (*path, key))


def _has_same_keys(value: Any, loaded: Any) -> bool:
    if type(value) is type(loaded) is dict:
        return list(value) == list(loaded)
    return type(value) is type(loaded) is list and len(value) == len(loaded)


def _is_same(value: Any, loaded: Any) -> bool:
    if type(value) is not type(loaded):
        return type(value) is int and type(loaded) is float and value == loaded
    if type(value) is dict:
        return _is_same(list(value), list(loaded)) and all(
            map(_is_same, value.values(), loaded.values())
        )
    if type(value) is list:
        return len(value) == len(loaded) and all(map(_is_same, value, loaded))
    return bool(value == loaded)


def _part(value: Any, key: Any) -> Any:
    return value[key] if isinstance(value, dict | list) else getattr(value, key)


# -- pickles ----------------------------------------------------------------------------------


def _pickled(path: Path, value: Any, loaded: Any) -> Original:
    """Pickle part of a result, storing its class references separately.

    If the host pickled the value itself, a missing class would pause the run.
    """
    numbers: dict[type, int] = {}
    files = {data: -number for number, data in enumerate(_data_of_files(loaded), start=1)}

    class Pickler(pickle.Pickler):
        def persistent_id(self, part: Any) -> int | None:
            if isinstance(part, type) and _generic_parts(part) is None:
                return numbers.setdefault(part, len(numbers))
            return files.get(part) if type(part) is bytes else None

        def reducer_override(self, part: Any) -> Any:
            if isinstance(part, type):
                return getitem, _generic_parts(part)
            if _hides_data(part):
                raise pickle.PicklingError(f"{type(part).__qualname__} keeps data out of its JSON")
            return NotImplemented

    file = BytesIO()
    Pickler(file, protocol=5).dump(value)
    classes = [(_reference_to(cls), _fields_of(cls)) for cls in numbers]
    return {"path": path, "pickle": file.getvalue(), "classes": classes}


def _generic_parts(cls: type) -> tuple[type, tuple[Any, ...]] | None:
    """Return the origin and arguments of a model such as `Page[Invoice]`, or None."""
    generic = vars(cls).get("__pydantic_generic_metadata__")
    return (generic["origin"], generic["args"]) if generic and generic["origin"] else None


def _hides_data(value: object) -> bool:
    """Return whether pickling would store data that the class keeps out of its JSON."""
    if isinstance(value, Secret | SecretBytes | SecretStr):
        return True
    if _is_own(value):
        return False
    for name, field in getattr(type(value), "__pydantic_fields__", {}).items():
        content = getattr(value, name, None)
        if field.exclude or (field.exclude_if and field.exclude_if(content) and content):
            return True
    return isinstance(value, BaseModel) and bool(value.__pydantic_private__)


def _data_of_files(value: Any) -> Iterator[bytes]:
    if isinstance(value, BinaryContent):
        yield value.data
    elif isinstance(value, dict | list):
        for each in value.values() if isinstance(value, dict) else value:
            yield from _data_of_files(each)


def _member(module: object, name: str) -> Any:
    return reduce(getattr, name.split("."), module)


def _reference_to(cls: type) -> type | tuple[str, str]:
    """Return a storable reference to a class.

    Raises `PicklingError` for a user class that cannot be imported. Either replay would recreate
    such a class, or it belongs to a pickled deployment, whose host would pause the run if the class
    were removed.
    """
    if "<locals>" in cls.__qualname__:
        raise pickle.PicklingError(f"{cls.__qualname__} is defined in a function")
    with suppress(KeyError, AttributeError):
        found = _member(sys.modules[cls.__module__], cls.__qualname__)
        if found is cls:
            return _VERSION_PACKAGE.sub("", cls.__module__), cls.__qualname__
    if cls.__module__.partition(".")[0] not in sys.stdlib_module_names:
        raise pickle.PicklingError(f"{cls.__qualname__} cannot be imported")
    return cls  # such as the type of None


def _fields_of(cls: type) -> list[str]:
    if issubclass(cls, BaseModel):
        return sorted(cls.model_fields)
    return sorted(getattr(cls, "__dataclass_fields__", ()))


def _class_of(row: ClassRow) -> type:
    reference, names = row
    if isinstance(reference, type):
        cls = reference
    else:
        module, name = reference
        cls = _member(import_module(module), name)
    if _fields_of(cls) != names:
        raise pickle.UnpicklingError(f"the fields of {cls.__qualname__} have changed")
    return cls


def _restore(result: Any, original: Original) -> None:
    *path, last = original["path"]
    owner = reduce(_part, path, result)
    loaded = _part(owner, last)
    numbered = [*map(_class_of, original["classes"]), *reversed([*_data_of_files(loaded)])]

    class Unpickler(pickle.Unpickler):
        def persistent_load(self, number: Any) -> Any:
            return numbered[number]

    value = Unpickler(BytesIO(original["pickle"])).load()
    if _canonical_json(value) != _canonical_json(loaded):
        raise pickle.UnpicklingError("the current classes would give the model a different value")
    if isinstance(owner, dict | list):
        owner[last] = value  # type: ignore[index]
    else:
        setattr(owner, str(last), value)
