"""Collects error records and tracebacks from every process that a test or tour starts.

Nobody reads a Ray worker's output, and an error in a background task does not fail any call. Each
process therefore reports its errors to a shared file through `startup/error_reporter.py`. A test
that causes errors on purpose declares them with regular expressions:

    @pytest.mark.may_log("cannot write its file")
"""

import json
import os
import re
import tempfile
import time
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from paxos_ray import __version__

STARTUP = Path(__file__).with_name("startup")
MAX_SHOWN = 5

ALWAYS_ALLOWED = (
    # Whether a kill or a shutdown lasts long enough for these events depends on the machine's load.
    r"^island .*: (There is no majority|The only voter is not responding|The island is down)",
    # When a test cluster node dies, Ray may restart its citizen on a node without its file.
    r"^this citizen cannot start: /srv/.*: there is no such file",
    # Ray also reports this error to the process that started the actor.
    r"^Exception raised in creation task",
    # A user task's error was never retrieved, as when a program shuts down its island mid-task.
    r"^Unhandled error(?!.*ray::((Citizen|Coordinator|Deputy|Host|Starter)Actor|DetachedStep))",
)

_OWN_FRAME = re.compile(r'File ".*/paxos_ray/(?!tests/|examples/)[\w/]+\.py"')

# An earlier test's client keeps looking for its island and can run into later tests' fakes.
_LOOKUP_IN_A_FAKE = re.compile(r'(?s)/transport/failover\.py".*File "[^"]*/tests/[\w/]+\.py"')


def python_path(*folders: object) -> str:
    """Return a `PYTHONPATH` with the given directories that keeps error reporting enabled."""
    return os.pathsep.join(map(str, (*folders, STARTUP)))


class LoggedError(NamedTuple):
    """An error record, a warning with an exception, or an exception that nothing could catch."""

    source: str  # the name of the logger, or "python"
    summary: str  # the first lines of the message and of the exception
    text: str
    release: str | None  # the package version in the reporting process
    pid: int
    started_at: float  # when the process started
    in_main_thread: bool
    has_serve: bool  # whether its process has imported Ray Serve

    @property
    def is_ours(self) -> bool:
        """Whether the current release caused the error, not an earlier one, Ray or a library."""
        if self.release != __version__:
            return False
        if self.source == "paxos_ray.failures":  # failures of user runs and messages
            return False
        if self.pid == os.getpid() and _LOOKUP_IN_A_FAKE.search(self.text):
            return False
        if self.source == "paxos_ray" or _OWN_FRAME.search(self.text):
            return True
        # Tests leave futures and event loops behind in their own process. Ray Serve does too, when
        # a client disconnects mid-response.
        return self.source == "asyncio" and self.pid != os.getpid() and not self.has_serve

    @property
    def can_be_late(self) -> bool:
        """Whether an earlier test may have caused the error.

        The main thread runs the current test, but it also runs garbage collection, during which
        asyncio reports abandoned tasks.
        """
        return self.pid != os.getpid() or not self.in_main_thread or self.source == "asyncio"

    @property
    def pattern(self) -> str:
        """A regular expression for the summary, with wildcards for paths, numbers and IDs."""
        return re.sub(r"(?:/\S*|\w*\d\w*|[^\w ,:'-])+", ".*", self.summary)[:72]


def describe(errors: list[LoggedError]) -> str:
    """Format the first few distinct errors."""
    different = list({error.pattern: error for error in errors}.values())
    texts = (f"[process {each.pid}, {each.source}] {each.text}" for each in different[:MAX_SHOWN])
    return "\n\n".join((f"Unexpected errors were logged ({len(errors)}):", *texts))


class ErrorLog:
    """Collects the errors of all processes that are started from now on."""

    def __init__(self) -> None:
        self._file = tempfile.NamedTemporaryFile(prefix="paxos_ray_errors_")  # noqa: SIM115
        self._partial_line = b""
        self._declared_at: dict[str, float] = {}  # when the last test with each pattern ended
        self.path = self._file.name
        os.environ["PAXOS_RAY_TEST_ERRORS"] = self.path
        os.environ["PYTHONPATH"] = python_path(*filter(None, [os.environ.get("PYTHONPATH")]))

    def take_unexpected(self, patterns: Iterable[str] = ()) -> list[LoggedError]:
        """Return the errors since the last call whose summaries match none of `patterns`.

        Errors can arrive late, from a process that is still exiting or a leftover thread. Patterns
        from earlier calls therefore still apply to the processes that existed at the time.
        """
        patterns = [*ALWAYS_ALLOWED, *patterns]
        *lines, self._partial_line = (self._partial_line + self._file.read()).split(b"\n")
        self._declared_at.update(dict.fromkeys(patterns, time.time()))
        errors = (LoggedError(**json.loads(line)) for line in lines)
        return [each for each in errors if each.is_ours and not self._is_declared(each, patterns)]

    def _is_declared(self, error: LoggedError, patterns: list[str]) -> bool:
        if error.can_be_late:
            earlier = [each for each, at in self._declared_at.items() if error.started_at <= at]
            patterns = patterns + earlier
        return any(re.search(pattern, error.summary) for pattern in patterns)

    def close(self) -> None:
        """Delete the file."""
        self._file.close()
