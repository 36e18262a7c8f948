"""For tests of work in other processes: lists the children of a process, and refuses threads."""

from pathlib import Path


def children_of(pid: int) -> set[int]:
    tasks = Path(f"/proc/{pid}/task").glob("*/children")
    return {int(child) for each in tasks for child in each.read_text().split()}


def no_thread(_: object) -> None:
    raise RuntimeError("can't start new thread")
