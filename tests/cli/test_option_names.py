"""Each option states its name. Typer would derive one, and 0.27.3 derives `--ADDRESS`."""

from collections.abc import Iterator
from typing import Any

import typer
from typer.utils import get_params_from_function

from paxos_ray.cli.app import app


def unnamed_options(command: Any, path: str) -> Iterator[str]:
    if command.callback is not None:
        declared = get_params_from_function(command.callback)
        for each in command.params:
            if each.param_type_name == "option":
                if not getattr(declared[each.name].default, "param_decls", None):
                    yield f"{path} {each.opts[0]}"
    for name, inner in getattr(command, "commands", {}).items():
        yield from unnamed_options(inner, f"{path} {name}")


def test_each_option_has_an_explicit_name() -> None:
    assert list(unnamed_options(typer.main.get_command(app), "paxos-ray")) == []
