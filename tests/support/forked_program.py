"""Runs test programs in forks of an origin process that has already imported Ray.

Importing Ray accounts for much of a short program's run time. Each program still imports
`paxos_ray` itself, so it can use an earlier release. It also exits normally, running exit handlers
and interpreter finalization. Tests of imports or hash seeds need a fresh interpreter instead.
"""

import atexit
import json
import os
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

LIMIT_S = 300
_STREAMS = ("stdin", "stdout", "stderr")

_origins: dict[str, subprocess.Popen[str]] = {}  # at most one, keyed by its environment


def run_program(
    source: str, *arguments: str, input: bytes = b"", package: Path | None = None
) -> subprocess.CompletedProcess[bytes]:
    """Run the equivalent of `python -c source arguments` and capture the output.

    The program imports `paxos_ray` from the `package` directory, if given. It is killed by
    `SIGALRM` after `LIMIT_S`.
    """
    origin = _origin()
    assert origin.stdin is not None and origin.stdout is not None
    with tempfile.TemporaryDirectory() as folder:
        stdin, stdout, stderr = (Path(folder, name) for name in _STREAMS)
        stdin.write_bytes(input)
        request = source, arguments, folder, os.getcwd(), str(package or "")
        print(json.dumps(request), file=origin.stdin, flush=True)
        code = int(origin.stdout.readline())
        return subprocess.CompletedProcess(source, code, stdout.read_bytes(), stderr.read_bytes())


def _origin() -> subprocess.Popen[str]:
    """Return an origin for the current environment variables, which Ray reads at import time."""
    environment = {k: v for k, v in os.environ.items() if k != "PYTEST_CURRENT_TEST"}
    key = json.dumps(environment, sort_keys=True)
    if key not in _origins:
        _end_origin()
        command, pipe = [sys.executable, "-P", __file__], subprocess.PIPE
        _origins[key] = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True)
    return _origins[key]


@atexit.register
def _end_origin() -> None:
    while _origins:
        _, origin = _origins.popitem()
        origin.kill()
        origin.communicate()


def _serve() -> str:
    """Fork for each request and report the exit code. Only a fork returns, with its source code."""
    import pydantic.main  # noqa: F401
    import ray  # noqa: F401

    for line in sys.stdin:
        source, arguments, folder, directory, package = json.loads(line)
        if pid := os.fork():
            _, status = os.waitpid(pid, 0)
            os.write(1, b"%d\n" % os.waitstatus_to_exitcode(status))
            continue
        for number, name in enumerate(_STREAMS):
            file = os.open(Path(folder, name), os.O_RDWR | os.O_CREAT)
            os.dup2(file, number)
            os.close(file)
        os.chdir(directory)
        sys.argv[:] = "-c", *arguments
        sys.path.insert(0, package)
        signal.alarm(LIMIT_S)
        return source
    sys.exit()


if __name__ == "__main__":
    _code = compile(_serve(), "<string>", "exec", dont_inherit=True)
    _origin_module = sys.modules["__main__"]  # it must outlive this frame
    sys.modules["__main__"] = type(sys)("__main__")
    exec(_code, vars(sys.modules["__main__"]))
