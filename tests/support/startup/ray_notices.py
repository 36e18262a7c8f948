"""Sends the notices that Ray prints in a driver to stderr. See the `diverted_notices` fixture."""

import sys
import threading

RAY_THREAD = "ray_listen_error_messages"

_write_to_stdout = sys.stdout.write


def _write(text):
    if threading.current_thread().name == RAY_THREAD:
        return sys.stderr.write(text)
    return _write_to_stdout(text)


sys.stdout.write = _write
