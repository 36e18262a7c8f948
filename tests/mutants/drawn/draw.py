"""Generates random mutants with Cosmic Ray's operators, plus one that deletes a statement."""

import random
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import parso
from cosmic_ray.ast import ast_nodes
from cosmic_ray.operators.provider import OperatorProvider
from parso.python.tree import Keyword
from parso.tree import NodeOrLeaf

from tests.mutants.drawn.reach import Packages


class Mutant(NamedTuple):
    """A mutated file: its `path`, its full `source`, and the `line` that the operator changed."""

    path: Path
    line: int
    operator: str
    source: str


class DeleteStatement:
    """Deletes a call, a `del`, a `raise`, or an assignment to an attribute or an item."""

    def mutation_positions(self, node: NodeOrLeaf) -> Iterator[object]:
        if node.search_ancestor("funcdef") and node.parent.type == "simple_stmt":
            target = node.children[0] if node.type == "expr_stmt" else node
            if target.type in ("atom_expr", "del_stmt", "raise_stmt"):
                yield node.start_pos, node.end_pos

    def mutate(self, node: NodeOrLeaf, index: int) -> NodeOrLeaf:
        return Keyword("pass", node.start_pos, node.get_first_leaf().prefix)


def sources(packages: Packages) -> list[Path]:
    """Return the files to mutate."""
    return sorted({path for package in packages for path in Path(package).rglob("*.py")})


def draw(seed: int, packages: Packages) -> Iterator[Mutant]:
    """Yield mutants at distinct, uniformly sampled source locations.

    Sampling operators instead would flood the sample with the eleven replacements for each `+`.
    """
    provider = OperatorProvider()
    operators = [provider[name]() for name in provider if not provider[name].arguments()]
    operators.append(DeleteStatement())
    places = [
        (path, number, node)
        for path in sources(packages)
        for number, node in enumerate(ast_nodes(parso.parse(path.read_text())))
    ]
    chance = random.Random(seed)
    chance.shuffle(places)
    for path, number, node in places:
        choices = [
            (operator, index, line)
            for operator in operators
            for index, ((line, _), _) in enumerate(operator.mutation_positions(node))
        ]
        if choices and not _is_annotation(node):
            operator, index, line = chance.choice(choices)
            tree = parso.parse(path.read_text())
            copy = list(ast_nodes(tree))[number]
            siblings = copy.parent.children
            position = next(n for n, sibling in enumerate(siblings) if sibling is copy)
            changed = operator.mutate(copy, index)
            siblings[position : position + 1] = [changed] if changed else []
            source = tree.get_code()
            try:
                compile(source, path, "exec")
            except SyntaxError:
                continue
            yield Mutant(path, line, type(operator).__name__, source)


def _is_annotation(node: NodeOrLeaf) -> bool:
    while node.parent:
        before = node.get_previous_sibling()
        if before == "->" or (before == ":" and node.parent.type in ("tfpdef", "annassign")):
            return True
        node = node.parent
    return False
