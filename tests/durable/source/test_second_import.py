"""What a deployment makes of the report of its trial import."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from paxos_ray import InvalidClass, TimedOut
from paxos_ray.durable.data.deployment_fields import SourceRecord
from paxos_ray.durable.source import second_import
from paxos_ray.durable.source.folders import unpacked
from paxos_ray.durable.source.pieces import SourceFiles
from paxos_ray.durable.source.second_import import check_second_import

FILES = SourceFiles({"depot.py": b"# tried"})
RECORD = SourceRecord(FILES.digest, ["depot"], "depot", "Order", [], [], [])


@pytest.fixture
def reports(monkeypatch):
    """Each trial takes one of these, instead of a process that takes seconds. None never
    finishes."""
    reports = []

    def run(command, timeout, **_):
        *_, description, report, path = command
        assert (json.loads(description)[0], json.loads(path)) == (FILES.digest, sys.path)
        unpacked(FILES.digest, pytest.fail)
        if (text := reports.pop()) is None:
            raise subprocess.TimeoutExpired(command, timeout)
        Path(report).write_text(text)
        return subprocess.CompletedProcess(command, -9)

    monkeypatch.setattr(second_import, "_passed", set())
    monkeypatch.setattr(subprocess, "run", run)
    return reports


def test_only_a_record_that_has_passed_is_not_tried_again(reports, caplog):
    reports += '[true, ""]', '[true, ""]', '[true, "it fails"]'
    with pytest.raises(InvalidClass, match=r"^Order has pinned workflows.*But it fails$"):
        check_second_import(RECORD, FILES, None)
    for _ in range(2):
        check_second_import(RECORD, FILES, None)
    assert len(reports) == 1
    check_second_import(RECORD._replace(shared=["other"]), FILES, None)
    assert not reports and not caplog.text


@pytest.mark.parametrize(
    ("report", "why"),
    [('[false, "no database"]', "no database"), ("", "its process exited with code -9")],
)
def test_a_failure_of_the_first_import_is_only_a_warning(reports, caplog, report, why):
    reports += report, report
    for _ in range(2):
        check_second_import(RECORD, FILES, None)
    assert caplog.messages == [f"cannot test whether depot can be imported twice: {why}"] * 2


@pytest.mark.parametrize(("limit_s", "shown"), [(None, 600), (0.5, 0.5), (float("inf"), 86_400)])
def test_the_trial_has_a_timeout(reports, limit_s, shown):
    reports.append(None)
    with pytest.raises(TimedOut, match=f"more than {shown} s"):
        check_second_import(RECORD, FILES, limit_s)
