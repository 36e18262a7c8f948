"""A plugin that appends each failure to a file as it happens.

Pytest prints failures only at the end of a run, which can be half an hour later.
"""

from pathlib import Path


class EarlyFailures:
    def __init__(self, file):
        self._file = Path(file)

    def pytest_runtest_logreport(self, report):
        if report.failed:
            with self._file.open("a", errors="backslashreplace") as file:
                file.write(f"== {report.nodeid} ({report.when})\n{report.longreprtext}\n")
                file.writelines(f"-- {title}\n{text}\n" for title, text in report.sections)
