"""Corrects cloudpickle's reductions of classes and functions.

* It omits the function that computes a class's annotations, so their values are added. A host does
  not have the module in which strings and forward references are looked up, so these are resolved
  before they are sent.
* It omits the aliases of an enum and the attributes of its members, so these are added too.
* It includes the variables that pydantic captures to resolve annotations later: all variables of
  the function that defined a model, and of a `validate_call` function's module. They may be
  secrets, and are not needed once the validators are built, so they are removed.
* It reduces type aliases, type parameters and `NewType`s to their names, which a host cannot look
  up in a script, so the user's are pickled by value.

The pickles refer only to the standard library and cloudpickle, so earlier releases can load them.
"""

import dataclasses
import sys
from annotationlib import (
    Format,
    ForwardRef,
    annotations_to_string,
    call_evaluate_function,
    type_repr,
)
from collections.abc import Callable
from contextlib import suppress
from copy import copy
from enum import EnumType
from functools import partial
from operator import call, getitem, is_
from types import FunctionType, GenericAlias
from typing import (
    Any,
    Final,
    NewType,
    NoDefault,
    ParamSpec,
    ParamSpecArgs,
    ParamSpecKwargs,
    TypeVar,
    TypeVarTuple,
)

from paxos_ray.machines.user_code.annotations import (
    annotations_of,
    reduce_reference,
    resolved,
    signature_of,
    with_evaluated_annotations,
)
from paxos_ray.machines.user_code.reductions.common import Reduced
from paxos_ray.machines.user_code.user_modules import is_user_module

_SENTINELS: Final = {"_MISSING_TYPE": "MISSING", "_KW_ONLY_TYPE": "KW_ONLY"}
"""The sentinels of `dataclasses` by the names of their types, which Python 3.15 does not have."""
_CACHE: Final = "__annotations_cache__"
_FIELDS: Final = "__dataclass_fields__"
_RESTORE: Final = """
by_name = {}
for name, value, own_name, attributes in members:
    member = by_name[name] = enum(value)
    member._name_ = own_name
    vars(member).update(attributes | vars(member))
    if name not in vars(enum):
        type.__setattr__(enum, name, member)
type.__setattr__(enum, "_member_map_", by_name)
"""
MODEL_SCOPE: Final = "__pydantic_parent_namespace__"
VALIDATED_CALL: Final = "ValidateCallWrapper"
_VALIDATED_CALL_MODULE: Final = "pydantic._internal._validate_call"

_STARS: Final[dict[type, str]] = {TypeVar: "", TypeVarTuple: "*", ParamSpec: "**"}

KINDS: Final = frozenset(("NewType", "TypeAliasType", *(kind.__name__ for kind in _STARS)))
"""The names of the types that `reduce_definition` accepts. Some have copies in libraries."""

_PARTS: Final = "__parts__"

MAX_BYTES: Final = 1 << 18
"""How much one annotation may add to a pickle."""

_KNOWN_METACLASSES: Final = sys.stdlib_module_names | {"pydantic", "typing_extensions"}


class Trial:
    """Pickles annotations as `pickler` would, and discards the result.

    Few programs read their annotations, so an annotation must never keep code from being deployed.
    One that cannot be sent becomes a forward reference, which raises `NameError` when evaluated.
    """

    def __init__(self, pickler: Any) -> None:
        self.is_running = False
        """While this is set, no annotations are added. Each gets its own trial later."""
        self.pickling: Any = sys.modules[pickler.dispatch_table[property].__module__]
        """The pickler's copy of cloudpickle."""
        self._reduce = pickler.reducer_override
        self._pickler: Any = None  # reused, so that each class is tried once
        self._bytes_left = 0

    @staticmethod
    def of(reduce: Callable[[Any], Any]) -> Trial:
        """Return the trial for the pickler that the method `reduce` belongs to."""
        pickler = reduce.__self__  # type: ignore[attr-defined]
        trial: Trial = vars(pickler).get("trial") or Trial(pickler)
        pickler.trial = trial
        return trial

    def passes(self, annotation: Any) -> bool:
        """Return whether an annotation can be sent."""
        if self.is_running:
            return False
        if self._pickler is None:
            self._pickler = self.pickling.Pickler.__new__(self.pickling.Pickler)
            self._pickler.reducer_override = self._reduce_loadable
            self._pickler.__init__(self, protocol=5)
        self.is_running = True
        self._bytes_left = MAX_BYTES
        try:
            self._pickler.dump(annotation)
        except Exception:  # noqa: BLE001 - pickling runs the user's code
            self._pickler = None  # its memo contains objects that were not written in full
        finally:
            self.is_running = False
        return self._pickler is not None

    def sendable(self, annotation: Any) -> Any:
        """Return an annotation, or a forward reference if it cannot be sent."""
        if self.passes(annotation):
            return annotation
        # No module defines this name, so it cannot resolve to the wrong type.
        words = "".join(each if each.isalnum() else "_" for each in type_repr(annotation)[:80])
        return ForwardRef(f"unpicklable_{words}")

    def write(self, data: Any) -> None:
        """Count the pickler's output."""
        self._bytes_left -= memoryview(data).nbytes
        if self._bytes_left < 0:
            raise ValueError("the annotation is too large")

    def _reduce_loadable(self, value: Any) -> Any:
        """Reduce a value, rejecting a class that cloudpickle may be unable to create again.

        Cloudpickle creates a class with no attributes and no keywords, which fails for the model
        of an ORM, for example.
        """
        reduced = self._reduce(value)
        if isinstance(value, type) and type(reduced) is tuple:
            if reduced[0] is self.pickling._make_skeleton_class:  # noqa: SLF001
                if type(value).__module__.partition(".")[0] not in _KNOWN_METACLASSES:
                    raise TypeError("its metaclass may need its attributes")
                hook = super(value, value).__init_subclass__  # type: ignore[arg-type]
                if hasattr(hook, "__func__"):
                    signature_of(hook).bind()
        return reduced


def reduce_annotated(reduce: Callable[[Any], Any], value: Any) -> Any:
    """Call `reduce`, a method of a cloudpickle pickler, and correct how it treats annotations.

    Python and pydantic capture scopes for annotations, which are omitted. Annotations may contain
    undefined names.
    """
    kind = type(value)
    if issubclass(kind, type):
        return _reduce_class(reduce, value)
    if kind is FunctionType:
        return _reduce_function(reduce, value)
    if kind is ForwardRef:
        return reduce_reference(value)
    if kind is ParamSpecArgs or kind is ParamSpecKwargs:
        return kind, (value.__origin__,)
    name = kind.__name__
    if name in KINDS:
        return reduce_definition(value, Trial.of(reduce))
    if name in _SENTINELS and kind.__module__ == "dataclasses":
        return getattr, (dataclasses, _SENTINELS[name])  # a copy would count as a default value
    if name == VALIDATED_CALL:
        return reduce_validated_call(value)
    return reduce(value)


def has_special_instances(cls: type) -> bool:
    """Return whether `reduce_annotated` may reduce an instance of a class."""
    kinds = type, FunctionType, ForwardRef, ParamSpecArgs, ParamSpecKwargs
    return issubclass(cls, kinds) or cls.__name__ in (*KINDS, *_SENTINELS, VALIDATED_CALL)


def _reduce_class(reduce: Callable[[Any], Any], cls: type) -> Any:
    reduced = reduce_model(reduce, cls) if MODEL_SCOPE in cls.__dict__ else reduce(cls)
    if reduced is NotImplemented or len(reduced) == 2:  # it is pickled by name
        return reduced
    attributes, _ = reduced[2]
    trial = Trial.of(reduce)
    add_annotations(cls, attributes, trial)
    if not isinstance(cls, EnumType):
        return reduced
    sends_all = hasattr(reduce.__self__, "sends_all_of_enums")  # type: ignore[attr-defined]
    return with_members(cls, reduced, lambda attribute: sends_all or trial.passes(attribute))


def _reduce_function(reduce: Callable[[Any], Any], function: FunctionType) -> Any:
    try:
        reduced = reduce(function)
    except Exception:  # noqa: BLE001 - from an annotation; any other error is raised again
        reduced = reduce(with_evaluated_annotations(function))
    if function.__type_params__ and reduced is not NotImplemented:
        _, slots = reduced[2]
        slots["__type_params__"] = function.__type_params__
    return reduced


def add_annotations(cls: type, attributes: dict[str, Any], trial: Trial) -> None:
    """Add annotations to `attributes`, the state in cloudpickle's reduction of `cls`."""
    attributes.pop(_CACHE, None)  # it exists only if something has read them
    if trial.is_running:
        attributes.pop("__annotations__", None)
        return
    annotations = {}
    with suppress(Exception):  # evaluating them runs the user's code
        annotations = annotations_of(cls)
    if annotations:
        sent = {name: _sent(each, cls, trial) for name, each in annotations.items()}
        attributes.pop("__annotations__", None)
        attributes["__annotations__"] = sent
        if "__required_keys__" in attributes:
            # A `TypedDict` inherits keys by calling this. Setting `__annotations__` deletes it.
            formats = {Format.STRING.value: annotations_to_string(sent)}
            formats |= {Format.VALUE.value: sent, Format.FORWARDREF.value: sent}
            attributes["__annotate_func__"] = formats.get
    if type(attributes.get(_FIELDS)) is dict:
        fields = attributes[_FIELDS].items()
        attributes[_FIELDS] = {name: _sent_field(field, cls, trial) for name, field in fields}


def _sent(annotation: Any, owner: type, trial: Trial) -> Any:
    value = resolved(annotation, owner)
    if value is not annotation and trial.passes(value):
        return value
    return trial.sendable(annotation)


def _sent_field(field: Any, cls: type, trial: Trial) -> Any:
    """Return a dataclass field with its type resolved, since pydantic reads it from there."""
    bases = reversed(cls.__mro__)
    owner = next(base for base in bases if field in vars(base).get(_FIELDS, {}).values())
    value = resolved(field.type, owner)
    if value is not field.type and trial.passes(value):
        field = copy(field)
        field.type = value
    return field


def with_members(enum: Any, reduced: tuple[Any, ...], keeps: Callable[[Any], bool]) -> Any:
    """Extend cloudpickle's reduction of an enum. `keeps` selects the attributes of members."""
    members = [
        (name, member.value, member.name, _attributes_of(member, keeps))
        for name, member in enum.__members__.items()
    ]
    if len(members) == len(enum) and not any(attributes for *_, attributes in members):
        return reduced
    make, arguments, (attributes, _), *rest = reduced
    # An enum does not allow assigning to an alias.
    others = {name: each for name, each in attributes.items() if name not in enum.__members__}
    restore = partial(exec, _RESTORE, {"enum": enum, "members": members})
    # This runs when cloudpickle unpacks the state, so it leaves an enum alone that the reader
    # already has. See `ClassLoader`.
    return make, arguments, Reduced(map, (call, (partial(dict, others), restore))), *rest


def _attributes_of(member: Any, keeps: Callable[[Any], bool]) -> dict[str, Any]:
    return {
        name: value
        for name, value in vars(member).copy().items()
        if not (name.startswith("_") and name.endswith("_")) and keeps(value)
    }


def reduce_model(reduce: Callable[[Any], Any], model: Any) -> Any:
    """Call cloudpickle's `reduce` on a model class, omitting its `MODEL_SCOPE`."""
    reduced = reduce(model)
    if reduced is NotImplemented:  # it is pickled by name
        return reduced
    if not model.__pydantic_complete__:
        with suppress(Exception):  # building runs user code, and will fail again on use
            model.model_rebuild(_parent_namespace_depth=0)
        reduced = reduce(model)
    _make, _arguments, (attributes, _), *_ = reduced
    attributes[MODEL_SCOPE] = None
    return reduced


def reduce_validated_call(wrapper: Any) -> Any:
    """Reduce a `VALIDATED_CALL` wrapper, omitting its captured variables."""
    if type(wrapper).__module__ != _VALIDATED_CALL_MODULE or not hasattr(wrapper, "ns_resolver"):
        return NotImplemented
    if not wrapper.__pydantic_complete__:
        with suppress(Exception):  # as for a model
            wrapper._create_validators()  # noqa: SLF001
    make, arguments, (attributes, slots), *_ = wrapper.__reduce_ex__(5)
    del slots["ns_resolver"]
    if wrapper.__pydantic_complete__:
        slots.pop("config_wrapper", None)  # only needed for building, and cannot be unpickled
    return make, arguments, (attributes, slots)


def reduce_definition(value: Any, trial: Trial) -> Any:
    """Reduce one of the `KINDS`. Returns `NotImplemented` if it is installed."""
    kind, module = type(value), value.__module__
    if kind.__module__ not in ("typing", "typing_extensions"):
        return NotImplemented
    is_named = getattr(sys.modules.get(module), value.__name__, None) is value
    if is_named and not is_user_module(module):
        return NotImplemented
    if kind is NewType:
        return NewType, (value.__name__, None), vars(value)
    if kind not in _STARS:
        return _reduce_alias(value, trial)
    # As for classes, a parameter that arrives twice must be one object.
    track = trial.pickling._lookup_class_or_track  # noqa: SLF001
    number = trial.pickling._get_or_create_tracker_id(value)  # noqa: SLF001
    if module != "typing":  # it was created by a call, so its types already existed
        return track, (number, _called(value))
    source = _Source(value, trial)
    made = source.result(f"type made[{source.declare(value)}] = None", "made")
    parameter = Reduced(getitem, (Reduced(getattr, (made, "__type_params__")), 0))
    return source.filled(track, (number, parameter))


def _called(parameter: Any) -> Reduced:
    """Return the call that creates a type parameter, such as `TypeVar("T", default=int)`."""
    names = "bound", "default", "covariant", "contravariant", "infer_variance"
    given = {name: getattr(parameter, f"__{name}__", None) for name in names}
    options = {name: each for name, each in given.items() if each and name != "default"}
    if parameter.has_default():
        options["default"] = parameter.__default__
    arguments = parameter.__name__, *getattr(parameter, "__constraints__", ())
    module = {"__module__": parameter.__module__}
    kind: Any = type(parameter)
    return Reduced(partial(kind, **options), arguments, (None, module))


def _reduce_alias(alias: Any, trial: Trial) -> Any:
    name, parameters = alias.__name__, alias.__type_params__
    if not all(each.__name__.isidentifier() for each in (alias, *parameters)):
        return NotImplemented
    source = _Source(alias, trial, parameters)
    declared = f"[{', '.join(map(source.declare, parameters))}]" if parameters else ""
    line = f"type {name}{declared} = {source.expression(_lazy_part(alias, 'value'))}"
    return source.filled(getitem, ((source.result(line, name),), 0))


def _lazy_part(owner: Any, name: str) -> Any:
    """Return an attribute such as `__bound__`. Undefined names become a `ForwardRef`."""
    try:
        return getattr(owner, f"__{name}__", None)
    except Exception:  # noqa: BLE001 - it evaluates the user's expression
        return call_evaluate_function(getattr(owner, f"evaluate_{name}"), Format.FORWARDREF)


class _Source:
    """Builds the source of `owner`, which declares `parameters`.

    Only the `type` statement and the generic syntax can create a definition that refers to itself,
    so the pickle executes a line of source, which is the same on every Python. The line reads its
    types lazily from `parts`, a list that the pickle fills afterward.
    """

    def __init__(self, owner: Any, trial: Trial, parameters: tuple[Any, ...] = ()) -> None:
        self._owner = owner
        self._trial = trial
        self._parameters = parameters
        self._types: list[Any] = []
        self._parts: list[Any] = []  # empty until the definition is in the pickle's memo

    def declare(self, parameter: Any) -> str:
        """Return the declaration of a type parameter, such as `T: bound = default`."""
        text = _STARS[type(parameter)] + str(parameter.__name__)
        if type(parameter) is TypeVar:
            if constraints := _lazy_part(parameter, "constraints"):
                text += f": ({', '.join(map(self.expression, constraints))},)"
            elif (bound := _lazy_part(parameter, "bound")) is not None:
                text += f": {self.expression(bound)}"
        if (default := _lazy_part(parameter, "default")) is not NoDefault:
            text += f" = {self.expression(default)}"
        return text

    def expression(self, annotation: Any) -> str:
        """Return an expression for a type, in terms of the newly declared parameters."""
        if self._trial.is_running:
            return "None"
        holder = GenericAlias(tuple, (self._trial.sendable(resolved(annotation, self._owner)),))
        if not any(each in self._parameters for each in holder.__parameters__):
            return self._part(holder.__args__[0])
        arguments = (
            ("*" if type(each) is TypeVarTuple else "")
            + (each.__name__ if each in self._parameters else self._part(each))
            for each in holder.__parameters__
        )
        return f"{self._part(holder)}[{', '.join(arguments)},].__args__[0]"

    def _part(self, value: Any) -> str:
        self._types.append(value)
        return f"{_PARTS}[{len(self._types) - 1}]"

    def result(self, line: str, name: str) -> Reduced:
        """Return a stand-in for the variable `name` after `line` has run."""
        scope = {"__name__": self._owner.__module__, _PARTS: self._parts}
        after = Reduced(getitem, ((Reduced(exec, (line, scope)), scope), 1))
        return Reduced(getitem, (after, name))

    def filled(self, make: Any, arguments: tuple[Any, ...]) -> tuple[Any, ...]:
        """Return a reduction whose state fills `parts`. `is_` serves to ignore that state."""
        return make, arguments, Reduced(list.extend, (self._parts, self._types)), None, None, is_
