"""Runs a command-line program in the process of the test."""

import re
from collections.abc import Callable, Iterable
from typing import NamedTuple

import pytest


class RunResult(NamedTuple):
    """The exit code and the output of a run."""

    code: int
    out: str
    err: str


# A Ray thread in this process prints messages about workers that earlier tests have killed. They
# can arrive at any time, so they are removed from the captured output.
FROM_RAY = re.compile(r"^\x1b\[\d+m\(raylet[^)]*\)\x1b\[0m .*\n", re.MULTILINE)


def run_captured(
    main: Callable[[list[str]], object],
    arguments: Iterable[object],
    capsys: pytest.CaptureFixture[str],
) -> RunResult:
    """Call a program's `main`, which must exit."""
    with pytest.raises(SystemExit) as exit:
        main([str(argument) for argument in arguments])
    out, err = capsys.readouterr()
    return RunResult(int(exit.value.code or 0), FROM_RAY.sub("", out), FROM_RAY.sub("", err))
