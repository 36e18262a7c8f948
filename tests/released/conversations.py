"""Writes a group whose agent has answered to `tests/released/agent-steps-1`. It needs Pydantic AI.
See README.md.

python -m tests.released.conversations
"""

from __future__ import annotations

import os
import sys
from importlib import import_module
from pathlib import Path
from tempfile import mkdtemp

from paxos_ray import testing
from tests.agents.application import approve
from tests.released.groups import save
from tests.released.paths import run_neutrally
from tests.released.shop import HERE

FILE = HERE / "agent-steps-1" / "helpdesk.pickle"


def main() -> None:
    """Write the file, unless it exists."""
    if FILE.exists():
        sys.exit(f"{FILE} exists: what was released stays as it is")
    os.environ["PYDANTIC_AI_NO_VERSION_CHECK"] = "1"
    sys.path.append(mkdtemp())
    Path(sys.path[-1], "helpdesk.py").write_text(FILE.with_suffix(".py.txt").read_text())
    with testing.island() as island:
        chats = island.actors("chats", import_module("helpdesk").Chat, source=True, hosts=1)
        approve(chats["a"].ask.options(run_id="first").start())
        island.advance(0)
        FILE.write_bytes(save(island, "chats"))


if __name__ == "__main__":
    run_neutrally(main)
