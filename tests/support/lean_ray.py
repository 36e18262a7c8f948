"""The Ray instance that tests start. Importing this module sets Ray's variables for all tests."""

import contextlib
import os
import warnings
from collections.abc import Iterator
from pathlib import Path

import pytest
import ray

from tests.support.installed import SITE
from tests.support.lean_node import lean_init, skip_disassembly

ROOT = Path(__file__).resolve().parents[2]

# Ray runs async actors on uvloop if it is installed, which it is with the `test` extra. The tests
# use asyncio's own loop, like a plain installation of the package. RAY_USE_UVLOOP=1 overrides this.
os.environ.setdefault("RAY_USE_UVLOOP", "0")

# By default Ray starts some workers before they are needed.
os.environ.setdefault("RAY_prestart_worker_first_driver", "0")


@contextlib.contextmanager
def lean_ray() -> Iterator[str]:
    """Start Ray on this machine, connect this process to it and yield its address."""
    SITE.mkdir(exist_ok=True)
    paths = [str(ROOT), str(SITE), os.environ.get("PYTHONPATH")]
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, paths))
    skip_disassembly()
    with warnings.catch_warnings(), lean_init(), pytest.MonkeyPatch.context() as patch:
        # At Ray's default niceness of 15, busy processes starve the workers of CPU. At 0, no test
        # could tell whether an island's actors request 0. The variable is set only for the node.
        patch.setenv("RAY_worker_niceness", "1")
        warnings.simplefilter("ignore")  # Ray's own warnings
        context = ray.init(
            address="local",
            num_cpus=4,
            include_dashboard=False,
            log_to_driver=False,
            logging_level="ERROR",
        )
    yield str(context.address_info["gcs_address"])
    ray.shutdown()
