"""Python imports this in each process that a test starts, since its folder is on `PYTHONPATH`."""

import sys

# That program must start quickly. The process from which it forks workers imports the module later.
if not any(argument.endswith("forked_worker.py") for argument in sys.orig_argv[:2]):
    import error_reporter  # noqa: F401
