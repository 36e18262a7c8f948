"""The `paxos-ray` command-line interface. `paxos-ray --help` lists the commands."""

import atexit
import gc
import os
import signal
import sys
from collections.abc import Sequence
from typing import NoReturn

from paxos_ray.cli.exit_codes import Exit
from paxos_ray.cli.signals import exit_on_interrupt

__all__ = ["main"]

_GC_THRESHOLD = 100_000


def main(arguments: Sequence[str] | None = None) -> NoReturn:
    """Run the CLI and exit. `arguments` defaults to the process's command line."""
    is_program = arguments is None
    if is_program:
        # Most objects belong to modules, which are useless to scan, and most of all at exit.
        gc.set_threshold(_GC_THRESHOLD)
        atexit.register(gc.freeze)
    with exit_on_interrupt():
        try:
            import paxos_ray.system  # noqa: F401
        except ImportError as error:  # on Windows
            raise SystemExit(f"Error: {error}") from None
        from paxos_ray.cli import app
    if is_program:
        _prepare_streams()
    try:
        app.main(arguments)
    except KeyboardInterrupt:  # outside of a command
        raise SystemExit(Exit.INTERRUPTED) from None
    finally:
        if is_program and signal.getsignal(signal.SIGINT) is signal.default_int_handler:
            # Only interpreter shutdown remains, where Ctrl-C would print a traceback.
            signal.signal(signal.SIGINT, signal.SIG_DFL)


def _prepare_streams() -> None:
    """Ensure that stdout and stderr exist and escape characters they cannot encode."""
    sys.set_int_max_str_digits(0)  # a counter has no upper limit
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if stream is None:  # closed by the parent process
            setattr(sys, name, open(os.devnull, "w"))  # noqa: SIM115 - it stays open
        else:
            stream.reconfigure(errors="backslashreplace")
