"""An extension of griffe: the reference shows the methods of handles as what they are, methods.

Handles state their methods by assignment, `put = ChangeMethod(Machine.put)` in a class or
with `value: Value`. Signature and docstring are those of `Machine.put`, without
the arguments that only the machine is given, or those of `Value.remote`. What a class says of the
machine that it is a handle of, `machine = Machine`, is followed by what that machine says.
"""

from __future__ import annotations

from typing import Any

import griffe

_QUERIES = ("QueryMethod", "Value", "Get[V]", "_PageQuery")


class Handles(griffe.Extension):
    """Replaces the attributes of classes that stand for methods."""

    def on_package(self, *, pkg: griffe.Module, loader: Any, **kwargs: Any) -> None:
        """The whole package has been read."""
        for module in _modules(pkg):
            for cls in module.classes.values():
                if isinstance(cls, griffe.Class):
                    for name, member in list(cls.members.items()):
                        method = _method(member, loader.modules_collection)
                        if method is not None:
                            cls.set_member(name, method)
                    _explain(cls, loader.modules_collection)


def _modules(module: griffe.Module) -> Any:
    yield module
    for each in module.modules.values():
        if isinstance(each, griffe.Module):
            yield from _modules(each)


def _explain(cls: griffe.Class, known: Any) -> None:
    """Let a handle's docstring go on with that of its machine."""
    machine = cls.members.get("machine")
    value = machine.value if isinstance(machine, griffe.Attribute) else None
    if isinstance(value, griffe.ExprName) and cls.docstring is not None:
        about = known[value.canonical_path].docstring
        cls.docstring.value += f"\n\n{about.value}"


def _result(returns: Any) -> Any:
    """What a call waits for, where `remote` returns a response of it."""
    is_response = isinstance(returns, griffe.ExprSubscript) and str(returns.left) == "Response"
    return returns.slice if is_response else returns


def _method(member: Any, known: Any) -> griffe.Function | None:
    """The method that an attribute stands for, None if it is a plain attribute."""
    if not isinstance(member, griffe.Attribute):
        return None
    value = member.value
    first = value.arguments[0] if isinstance(value, griffe.ExprCall) and value.arguments else None
    if isinstance(member.annotation, griffe.ExprName):
        kind = member.annotation
        source, given = f"{kind.canonical_path}.remote", {"self"}
    elif isinstance(value, griffe.ExprCall) and isinstance(first, griffe.ExprAttribute):
        kind = value.function
        machine = first.first.canonical_path  # of `Machine[V]`, that of `Machine`
        source, given = f"{machine}.{first.last}", {"self", "context"}
    else:
        return None
    try:
        function = known[source]
        function = function.final_target if function.is_alias else function
    except (KeyError, griffe.GriffeError):
        return None
    if not isinstance(function, griffe.Function) or not isinstance(function.parent, griffe.Class):
        return None
    method = griffe.Function(
        member.name,
        lineno=member.lineno,
        endlineno=member.endlineno,
        parameters=griffe.Parameters(*(p for p in function.parameters if p.name not in given)),
        returns=_result(function.returns),
        docstring=function.docstring,
    )
    method.labels = {"query"} if str(kind) in _QUERIES else set()
    return method
