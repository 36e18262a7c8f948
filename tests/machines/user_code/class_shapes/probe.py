"""Pickles the classes in `shapes.py`, or loads them, and prints what can be observed of them.

    probe.py write FOLDER lazy|strings
    probe.py read FOLDER PICKLER

The reader never runs `shapes.py`, like a host.
"""

import __future__

import dataclasses
import enum
import json
import pickle
import re
import sys
import typing
from annotationlib import Format, ForwardRef, call_evaluate_function, get_annotations
from io import BytesIO
from pathlib import Path
from types import FunctionType, ModuleType, new_class

import attrs
from pydantic import TypeAdapter

from paxos_ray.machines.user_code import by_value
from paxos_ray.machines.user_code.loader import load_class

PICKLERS = {
    "pack": (by_value.pack, by_value.unpack),
    "pack_class": (by_value.pack_class, load_class),
    "pack_for_hosts": (
        lambda cls: by_value.pack_for_hosts([cls], BytesIO(), lambda _: None),
        load_class,
    ),
    "pack_in_parts": (lambda cls: by_value.pack_in_parts(cls, lambda _: True), by_value.unpack),
}


def shown(value):
    """Return a `repr` without addresses, scopes and the outer names of classes."""
    text = re.sub(r" at 0x\w+|__main__\.(Plain\.)?", "", repr(value))
    return re.sub(r"(ForwardRef\('[^']*')[^)]*\)", r"\1)", text)


def outcome(function, *args):
    try:
        return shown(function(*args))
    except Exception as error:  # noqa: BLE001
        details = error.errors(include_url=False) if hasattr(error, "errors") else ""
        return f"raises {type(error).__name__} {shown(details)}"


def lazy(owner, name):
    if evaluate := getattr(owner, f"evaluate_{name}", None):
        return call_evaluate_function(evaluate, Format.FORWARDREF)
    return getattr(owner, f"__{name}__", None)


def parameters(owner):
    names = "bound", "constraints", "default", "covariant", "infer_variance"
    declared = getattr(owner, "__type_params__", ()) or getattr(owner, "__parameters__", ())
    return [(each, [lazy(each, name) for name in names]) for each in declared]


def hints(owner):
    return typing.get_type_hints(owner, include_extras=True)


def methods(cls):
    """Return the annotations of a class's methods. Strings are sent as they are."""
    return [
        (name, typing.get_type_hints(each, format=Format.FORWARDREF), parameters(each))
        if str not in map(type, get_annotations(each, format=Format.FORWARDREF).values())
        else (name, each.__annotations__, parameters(each))
        for name, each in sorted(vars(cls).items())
        if type(each) is FunctionType and name[0] != "_" and each.__module__ == "__main__"
    ]


def fields(cls):
    if dataclasses.is_dataclass(cls):
        names = "name", "default", "default_factory", "kw_only"
        return [{**each.metadata} for each in dataclasses.fields(cls)] + [
            (name, getattr(each, name) is dataclasses.MISSING or getattr(each, name))
            for each in dataclasses.fields(cls)
            for name in names
        ]
    if attrs.has(cls):
        return [(each.name, each.default, each.kw_only) for each in attrs.fields(cls)]
    if issubclass(cls, enum.Enum):
        members = cls.__members__.items()
        return [(name, each, getattr(each, "mass", None)) for name, each in members]
    if hasattr(cls, "__required_keys__"):
        child = new_class("Child", (cls,), {}, lambda body: body.update(__module__="__main__"))
        keys = cls.__required_keys__, cls.__optional_keys__, cls.__readonly_keys__
        return [*map(sorted, keys), list(typing.get_type_hints(child, format=Format.FORWARDREF))]
    if typing.is_protocol(cls):
        return sorted(typing.get_protocol_members(cls)), isinstance(ForwardRef, cls)
    names = "_fields", "_field_defaults", "model_fields", "__abstractmethods__"
    return [getattr(cls, name, None) for name in names]


def describe(shape, *inputs):
    origin = typing.get_origin(shape) or shape
    found = {
        "name": shown(shape),
        "parameters": outcome(parameters, origin),
        "schema": outcome(lambda: TypeAdapter(shape).json_schema()),
        "validation": [outcome(lambda v: TypeAdapter(shape).validate_python(v), v) for v in inputs],
    }
    if not isinstance(origin, type):
        return found | {"value": outcome(lazy, origin, "value")}
    keywords = [each for each in inputs if type(each) is dict]
    return found | {
        "hints": outcome(hints, origin),
        "fields": shown(fields(origin)),
        "methods": shown(methods(origin)),
        "instances": [outcome(lambda given: origin(**given), each) for each in keywords],
    }


def write(folder, style):
    script = sys.modules["__main__"] = ModuleType("__main__")
    path = Path(__file__).with_name("shapes.py")
    flags = __future__.annotations.compiler_flag if style == "strings" else 0
    exec(compile(path.read_text(), path, "exec", flags), vars(script))
    for pickler, (pack, _) in PICKLERS.items():
        holders = {
            name: type(f"Holder{number}", (), {"shape": shape})
            for number, (name, shape) in enumerate(script.SHAPES.items())
        }
        pickles = {name: pack(holder) for name, holder in holders.items()}
        Path(folder, pickler).write_bytes(pickle.dumps(pickles))
    return {name: describe(*shape) for name, shape in script.SHAPES.items()}


def read(folder, pickler):
    _, load = PICKLERS[pickler]
    found = {}
    for name, packed in pickle.loads(Path(folder, pickler).read_bytes()).items():
        try:
            found[name] = describe(*load(packed).shape)
        except Exception as error:  # noqa: BLE001
            found[name] = {"failure": repr(error)}
    return found


if __name__ == "__main__":
    _, command, *arguments = sys.argv
    json.dump({"write": write, "read": read}[command](*arguments), sys.stdout)
