"""Imported by every process that a test starts, because this directory is on `PYTHONPATH`."""

import os
import sys

# `forked_worker.py` must start quickly. The process it forks workers from imports these later.
if not any(argument.endswith("forked_worker.py") for argument in sys.orig_argv[:2]):
    import error_reporter  # noqa: F401

    if "PAXOS_RAY_TEST_JITTER" in os.environ:
        import jitter  # noqa: F401
    if "PAXOS_RAY_TEST_DIVERT_NOTICES" in os.environ:
        import ray_notices  # noqa: F401
