"""Runs `probe.py` in fresh processes."""

import json
import os
import subprocess
import sys
from pathlib import Path

PICKLERS = "pack", "pack_class", "pack_for_hosts", "pack_in_parts"
STYLES = "lazy", "strings"  # without and with `from __future__ import annotations`

_ROOT = Path(__file__).parents[4]


def probe(*arguments, python=sys.executable):
    """Return what the probe observed, by the name of the shape."""
    command = [python, Path(__file__).with_name("probe.py"), *arguments]
    environment = {**os.environ, "PYTHONPATH": str(_ROOT)}
    done = subprocess.run(command, stdout=subprocess.PIPE, env=environment, check=True)
    return json.loads(done.stdout)
