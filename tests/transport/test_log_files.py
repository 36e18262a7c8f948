"""Finding the records of a run, and the output of a process, in Ray's files."""

import logging
import sys
from pathlib import Path

import pytest
from ray._common.formatters import JSONFormatter, TextFormatter

from paxos_ray.durable.runtime.observability.log_records import _Formatter
from paxos_ray.transport import log_files
from paxos_ray.transport.log_files import Gap, LogFiles

NAME = "worker-0a1b2c3d99-01000000-7.err"
OWN = logging.Formatter("%(levelname)s [%(paxos_mark)s] %(message)s")


def read(folder: Path, mark: str | None = None) -> tuple[list[str], Gap | None]:
    files = LogFiles(folder)
    page = first = files.first_page("0a1b2c3d", 7, "err", mark)
    texts = list(page.texts)
    while not page.is_last:
        page = files.next_page()
        texts += page.texts
    files.close()
    return texts, first.gap


def record(mark: str, message: str, has_error: bool = False) -> logging.LogRecord:
    fields = {"msg": message, "levelname": "ERROR", "paxos_group": "g", "paxos_mark": mark}
    if has_error:
        try:
            raise ValueError("first")
        except ValueError:
            try:
                raise OSError("chained")
            except OSError:
                fields["exc_info"] = sys.exc_info()
    return logging.makeLogRecord(fields)


@pytest.mark.parametrize("formatter", [_Formatter(), TextFormatter(), JSONFormatter()])
def test_records_are_found_with_all_their_lines(tmp_path, formatter):
    records = [record(mark, "one\n\ntwo", error) for error in (True, False) for mark in "<>"]
    texts = list(map(formatter.format, records))
    (tmp_path / NAME).write_text("".join(f"{text}\nprinted\n" for text in texts))
    assert read(tmp_path, '<(?=[ "\n])') == ([texts[0], texts[2]], None)


def test_a_format_of_the_user_keeps_its_tracebacks(tmp_path):
    texts = [OWN.format(record("abc123", "failed", has_error)) for has_error in (True, False)]
    (tmp_path / NAME).write_text(f"{texts[0]}\nprinted\n{texts[1]}\n")
    (found, other), _ = read(tmp_path, "abc123")
    assert found.startswith("ERROR [abc123] failed\nTraceback") and "ValueError: first" in found
    assert found.endswith("OSError: chained") and other == texts[1]


def test_rotated_files_are_read_oldest_first_and_other_workers_files_are_skipped(tmp_path):
    (tmp_path / "old").mkdir()
    (tmp_path / "old" / NAME).write_text("    its end\nother\n")
    (tmp_path / f"{NAME}.2").write_text("abc123 second\n")
    (tmp_path / f"{NAME}.10").write_text(":job_id:01000000\nabc123 first\n")
    for other in (NAME.replace("0a1b", "ffff"), NAME.replace("-7", "-77"), NAME[:-3] + "out"):
        (tmp_path / other).write_text("abc123 of another file\n")
    assert read(tmp_path, "abc123") == (["abc123 first", "abc123 second\n    its end"], None)
    (tmp_path / f"{NAME}.10").unlink()
    assert read(tmp_path) == (["abc123 second", "    its end", "other"], Gap.ROTATED)


def test_an_actors_output_excludes_earlier_tasks_and_rays_own_lines(tmp_path):
    earlier = b":job_id:01000000\n:task_name:f\nof a task\n:actor_name:DetachedStep\n"
    (tmp_path / NAME).write_bytes(earlier + b"one \xff\n\n:task_name:run\nunfinished")
    assert read(tmp_path) == (["one \\xff", "", "unfinished"], None)


def test_missing_files_are_reported(tmp_path):
    assert read(tmp_path) == ([], Gap.DELETED)
    (tmp_path / NAME).mkdir()
    assert read(tmp_path) == ([], Gap.UNREADABLE)


def test_a_page_is_bounded_and_a_long_line_is_whole(tmp_path, monkeypatch):
    monkeypatch.setattr(log_files, "SEARCH_BYTES", 1_000)
    monkeypatch.setattr(log_files, "PAGE_BYTES", 100)
    monkeypatch.setattr(log_files, "_MAX_LINE_BYTES", 50)
    long = "abc123 " + "x" * 200
    (tmp_path / NAME).write_text("other\n" * 200 + f"{long}\n" * 2)
    files = LogFiles(tmp_path)
    pages = [files.first_page("0a1b2c3d", 7, "err", "abc123"), *(files.next_page() for _ in "abc")]
    files.close()
    assert [page.texts for page in pages] == [[], [long], [long], []]
    assert [page.is_last for page in pages] == [False, False, False, True]
