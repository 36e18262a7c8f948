"""Reads the methods of standard objects from their declarations, and generates arguments."""

import inspect
from annotationlib import Format
from functools import cache
from typing import NamedTuple, get_type_hints

from paxos_ray import handles
from paxos_ray.handles.counter import Counter, CounterMethod, Value
from paxos_ray.handles.holding import Holding
from paxos_ray.handles.standard import MachineMethod
from paxos_ray.machines.replica.kinds import STANDARD
from paxos_ray.machines.standard import roles
from paxos_ray.machines.standard.roles import Action
from paxos_ray.machines.values.argument_kinds import FLAG, INTEGER

HOUR_S = 3600
"""The length of generated durations, so that nothing expires during a test."""


class Method(NamedTuple):
    """A method that a handle exposes. A query has no role."""

    kind: str
    name: str
    required: dict
    optional: dict
    role: roles.Role | None

    def __str__(self):
        return f"{self.kind}.{self.name}"

    @property
    def action(self):
        return self.role and self.role.action

    def arguments(self, number):
        """Return values for the required parameters. Each `number` gives different ones."""
        if (written := _WRITTEN_ARGUMENTS.get(str(self))) is not None:
            return written(number)
        return tuple(self._value(name, kind, number) for name, kind in self.required.items())

    def flags(self):
        """Return keyword arguments that turn on every optional flag."""
        return {name: True for name, kind in self.optional.items() if kind is FLAG}

    def _value(self, name, kind, number):
        text = f"text {number}"
        candidates = [number + 1, text, True, [number + 1, text], (number + 1, text), text.encode()]
        if name.endswith(("_s", "_ms")):
            candidates = [HOUR_S * (1000 if name.endswith("_ms") else 1)]
        fitting = [value for value in candidates if kind.fits(value)]
        assert fitting, (
            f"no generated value fits the parameter {name} of {self}: add a candidate to "
            f"Method._value, or the method to _WRITTEN_ARGUMENTS, in {__file__}"
        )
        return fitting[0]


_WRITTEN_ARGUMENTS = {
    "map.transaction": lambda number: ([], [("increment", f"text {number}")]),
    "rate_limiter.configure": lambda number: (number + 1, HOUR_S),
    "rate_limiter.resize": lambda number: (number + 1, HOUR_S),
    # These would otherwise set what is already there.
    "map.compare_and_set": lambda number: (f"text {number}", number + 1, "new"),
    "counter.compare_and_set": lambda number: (3, 10 + number),
}
"""Arguments that need a structure, or a relation to the state, that their kinds do not give."""


def handle_classes():
    """Return the handle class of the counter and of each of `STANDARD`."""
    exported = [getattr(handles, name) for name in handles.__all__]
    by_machine = {each.machine: each for each in exported if hasattr(each, "machine")}
    missing = [machine.kind for machine in STANDARD if machine not in by_machine]
    assert not missing, f"paxos_ray.handles must export the handle classes of {missing}"
    return [Counter, *(by_machine[machine] for machine in STANDARD)]


def kind_of(handle_class):
    return "counter" if handle_class is Counter else handle_class.machine.kind


def open_handle(island, handle_class, name):
    return handle_class(island._client, name)


@cache
def methods_of(handle_class):
    """Return the declared methods that a handle exposes, in the order of its class."""
    if handle_class is Counter:
        return _counter_methods()
    machine, methods = handle_class.machine, []
    for name, descriptor in _public_attributes(handle_class).items():
        if isinstance(descriptor, MachineMethod):
            table = machine.queries if descriptor.reads else machine.changes
            spec = table[descriptor.wire_name.rpartition(".")[2]]
            parameters = list(spec.parameters.items())
            required, optional = dict(parameters[: spec.least]), dict(parameters[spec.least :])
            role = None if descriptor.reads else spec.role
            methods.append(Method(machine.kind, name, required, optional, role))
    return methods


def _counter_methods():
    """The counter has no tables. Its parameters are all integers, and its changes plain writes."""
    methods = []
    for name, method in get_type_hints(Counter).items():
        if issubclass(method, CounterMethod):
            _, *parameters = inspect.signature(method.remote).parameters
            role = None if method is Value else roles.WRITE
            methods.append(Method("counter", name, dict.fromkeys(parameters, INTEGER), {}, role))
    return methods


def first_with(handle_class, action):
    return next((method for method in methods_of(handle_class) if method.action is action), None)


def main_write(handle_class):
    """Return the first write that adds data, preferably one that is harmful to repeat."""
    writes = [
        method
        for method in methods_of(handle_class)
        if method.action is Action.WRITE and not method.role.is_cleanup
    ]
    return min(writes, key=lambda method: method.role.is_repeatable, default=None)


def waits_of(handle_class):
    """Return the names of a handle's methods that wait, including those for `with` blocks."""
    attributes = _public_attributes(handle_class)
    waits = [name for name in attributes if f"{name}_async" in attributes]
    for name, function in attributes.items():
        if inspect.isfunction(function):
            signature = inspect.signature(function, annotation_format=Format.STRING)
            waits += [name] if str(signature.return_annotation).startswith(Holding.__name__) else []
    return waits


def _public_attributes(handle_class):
    attributes = {}
    for base in reversed(handle_class.__mro__):
        attributes |= vars(base)
    return {name: value for name, value in attributes.items() if not name.startswith("_")}
