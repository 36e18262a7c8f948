"""A griffe extension that renders handle methods as methods in the API reference.

Handles declare their methods as attributes: `put = ChangeMethod(Machine.put)`, or `value: Value`.
The signature and docstring come from `Machine.put`, minus the arguments that only the machine
receives, or from `Value.remote`. If a handle sets `machine = Machine`, the machine's docstring is
appended to the handle's.
"""

from typing import Any

import griffe

_QUERIES = ("QueryMethod", "Value", "Get")


class Handles(griffe.Extension):
    """Replaces class attributes that represent methods with real methods."""

    def on_package(self, *, pkg: griffe.Module, loader: Any, **kwargs: Any) -> None:
        """Rewrite all classes once the whole package is loaded."""
        for module in _modules(pkg):
            for cls in module.classes.values():
                if isinstance(cls, griffe.Class):
                    for name, member in list(cls.members.items()):
                        method = _method(member, loader.modules_collection)
                        if method is not None:
                            cls.set_member(name, method)
                    _extend_docstring(cls, loader.modules_collection)


def _modules(module: griffe.Module) -> Any:
    yield module
    for submodule in module.modules.values():
        if isinstance(submodule, griffe.Module):
            yield from _modules(submodule)


def _extend_docstring(cls: griffe.Class, modules: Any) -> None:
    """Append the docstring of a handle's machine to the handle's."""
    machine = cls.members.get("machine")
    value = machine.value if isinstance(machine, griffe.Attribute) else None
    if isinstance(value, griffe.ExprName) and cls.docstring is not None:
        docstring = modules[value.canonical_path].docstring
        cls.docstring.value += f"\n\n{docstring.value}"


def _result_type(returns: Any) -> Any:
    """Return a call's result type: `T` for `Response[T]`."""
    is_response = isinstance(returns, griffe.ExprSubscript) and str(returns.left) == "Response"
    return returns.slice if is_response else returns


def _method(member: Any, modules: Any) -> griffe.Function | None:
    """Return the method that an attribute represents, or None for a plain attribute."""
    if not isinstance(member, griffe.Attribute):
        return None
    value = member.value
    first = value.arguments[0] if isinstance(value, griffe.ExprCall) and value.arguments else None
    if isinstance(member.annotation, griffe.ExprName):
        kind = member.annotation
        source, omitted = f"{kind.canonical_path}.remote", {"self"}
    elif isinstance(value, griffe.ExprCall) and isinstance(first, griffe.ExprAttribute):
        kind = value.function
        machine = first.first.canonical_path  # `Machine[V]` resolves to `Machine`
        source, omitted = f"{machine}.{first.last}", {"self", "context"}
    else:
        return None
    try:
        function = modules[source]
        function = function.final_target if function.is_alias else function
    except KeyError, griffe.GriffeError:
        return None
    if not isinstance(function, griffe.Function) or not isinstance(function.parent, griffe.Class):
        return None
    method = griffe.Function(
        member.name,
        lineno=member.lineno,
        endlineno=member.endlineno,
        parameters=griffe.Parameters(*(p for p in function.parameters if p.name not in omitted)),
        returns=_result_type(function.returns),
        docstring=function.docstring,
    )
    method.labels = {"query"} if str(kind) in _QUERIES else set()
    return method
