"""Mypy rejects mixed-up rows where hosts and programs meet the actor store, and mixed-up calls."""

import re
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.extras import require

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]


class Mistake(NamedTuple):
    """Replaces the code `right` in a `file` with `wrong`, which mypy must report as `error`."""

    file: str
    right: str
    wrong: str
    error: str


MISTAKES = {
    "swapped lists in a commit": Mistake(
        "paxos_ray/embedding/succession.py",
        right="handled=plain(attempts),\n                runs=rows,",
        wrong="runs=plain(attempts),\n                handled=rows,",
        error=r'Argument "handled" .*Plain\[RunRow\].*expected .*Plain\[AttemptRow\]',
    ),
    "a record from the wrong query": Mistake(
        "paxos_ray/durable/workflows/client/going_back.py",
        right="ask(Store.run, ",
        wrong="ask(Store.run_with_version, ",
        error=r"Plain\[RunsWithOutput\].*expected .*Plain\[RunRecord\]",
    ),
    "a dropped field": Mistake(
        "paxos_ray/durable/host/store_client.py",
        right="parser_of(StartHints)(hints)",
        wrong="parser_of(StartHints)(hints[1:])",
        error=r'"Plain\[StartHints\]" is not indexable',
    ),
    "swapped fields of a fetch request": Mistake(
        "paxos_ray/durable/checking/stored_runs.py",
        right="epochs[slot_of(key)], status.id, 0",
        wrong="status.id, epochs[slot_of(key)], 0",
        error=r'to "append" .*str, str, int, int\]"; expected',
    ),
    "swapped arguments of a survey": Mistake(
        "paxos_ray/island/island.py",
        right="survey(deadline, digests, limit_s,",
        wrong="survey(deadline, limit_s, digests,",
        error=r'to "survey" .* "float"; expected "bool"',
    ),
    "swapped arguments of a call": Mistake(
        "paxos_ray/island/control.py",
        right="calls.survey(digests, limit_s)",
        wrong="calls.survey(limit_s, digests)",
        error=r'"float"; expected "bool"',
    ),
    "a misspelled method": Mistake(
        "paxos_ray/gateway/ray_upstream.py",
        right="calls.progress()",
        wrong="calls.progres()",
        error=r'has no attribute "progres"',
    ),
    "a call routed to another method": Mistake(
        "paxos_ray/coordinator/acting.py",
        right="calls.holders.route(relay.holders)",
        wrong="calls.holders.route(relay.read)",
        error=r'to "route" of "Method" has incompatible type',
    ),
    "a swapped call and target": Mistake(
        "paxos_ray/gateway/ray_channel.py",
        right="hosts.ask(target, *call, done)",
        wrong="hosts.ask(*call, target, done)",
        error=r'to "ask" of "Hosts" has incompatible type',
    ),
}


@pytest.fixture(scope="module")
def report(tmp_path_factory: pytest.TempPathFactory) -> str:
    """The output of one mypy run that reads copies with the mistakes instead of the real files."""
    require("mypy")
    directory = tmp_path_factory.mktemp("mistakes")
    command = [sys.executable, "-m", "mypy", "--no-color-output"]
    for mistake in MISTAKES.values():
        source = (ROOT / mistake.file).read_text()
        assert source.count(mistake.right) == 1, f"{mistake.file} has changed: update MISTAKES"
        copy = directory / Path(mistake.file).name
        # Mypy's cache takes a copy for the real file if both have the same size, as after a swap.
        changed = source.replace(mistake.right, mistake.wrong)
        copy.write_text(changed + "\n" * (len(changed) == len(source)))
        command += "--shadow-file", mistake.file, str(copy)
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    return result.stdout + result.stderr


@pytest.mark.parametrize("mistake", MISTAKES.values(), ids=list(MISTAKES))
def test_mypy_rejects_a_planted_mistake(mistake: Mistake, report: str) -> None:
    expected = rf"^{re.escape(mistake.file)}:\d+: error: .*{mistake.error}"
    assert re.search(expected, report, re.MULTILINE), report
