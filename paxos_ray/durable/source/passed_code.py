"""Finds where a module passes functions, classes or objects with methods to other code.

A stored version may put data into a live module at run time, but not its code.
"""

import ast
from collections import defaultdict
from collections.abc import Collection, Iterator
from typing import Final

from paxos_ray.durable.source.held_code import is_behavior
from paxos_ray.durable.source.module_names import ModuleNames, Name, path_of

_FUNCTIONS: Final = ast.FunctionDef, ast.AsyncFunctionDef


class PassedCode:
    """Recognizes expressions that refer to code in the `reimported` modules."""

    def __init__(self, modules: ModuleNames, reimported: Collection[str]) -> None:
        self._modules = modules
        self._bindings: defaultdict[Name, list[ast.AST]] = defaultdict(list)
        for module in reimported:
            for path, node in _bindings_in(modules.scope(module).nodes):
                self._bindings[Name(module, path)].append(node)

    def receivers(self, module: str) -> Iterator[ast.AST]:
        """Yield the calls, assignments and definitions through which a module passes on code."""
        for node in self._modules.scope(module).nodes:
            match node:
                case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                    yield node  # for its decorators and base classes
                case (
                    ast.Assign(value=value)
                    | ast.AnnAssign(value=value)
                    | ast.AugAssign(value=value)
                ):
                    if value is not None and self._is_code(module, value, set()):
                        yield from node.targets if isinstance(node, ast.Assign) else [node]
                case ast.Call():
                    arguments = [*node.args, *(keyword.value for keyword in node.keywords)]
                    is_code = [self._is_code(module, argument, set()) for argument in arguments]
                    if any(is_code):
                        yield ast.Call(node.func, [], [])
                        if not is_code[0]:  # as in `step(register, handler)`
                            yield ast.Call(arguments[0], [], [])

    def _is_code(self, module: str, node: ast.AST, seen: set[ast.AST]) -> bool:
        if node in seen:
            return False
        seen.add(node)
        match node:
            case ast.Lambda() | ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                return True
            case ast.Call() if path_of(node.func)[-1:] != ("partial",):
                return any(_has_behavior(value) for _, value in self._values(module, node.func))
            case ast.Call() | ast.List() | ast.Tuple() | ast.Set() | ast.Dict() | ast.Starred():
                return any(self._is_code(module, part, seen) for part in ast.iter_child_nodes(node))
        return any(self._is_code(owner, value, seen) for owner, value in self._values(module, node))

    def _values(self, module: str, node: ast.AST) -> Iterator[tuple[str, ast.AST]]:
        for name in self._modules.follow(Name(module, path_of(node))):
            yield from ((name.module, value) for value in self._bindings.get(name, ()))


def _bindings_in(nodes: list[ast.AST]) -> Iterator[tuple[tuple[str, ...], ast.AST]]:
    """Yield each name with its definition or value, regardless of scope."""
    members = {member for node in nodes if isinstance(node, ast.ClassDef) for member in node.body}
    for node in nodes:
        match node:
            case ast.FunctionDef() | ast.AsyncFunctionDef() if node in members:
                if not node.decorator_list:  # a property is data
                    yield ("self", node.name), node
            case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
                yield (node.name,), node
            case ast.Assign([ast.Name(name)], value) | ast.For(ast.Name(name), value):
                yield (name,), value


def _has_behavior(node: ast.AST) -> bool:
    return isinstance(node, ast.ClassDef) and any(
        isinstance(member, _FUNCTIONS) and not member.decorator_list and is_behavior(member.name)
        for member in node.body
    )
