"""Writes a group whose agent has answered to `tests/released/agent-values-N`. It needs Pydantic AI.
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
from tests.released.groups import save
from tests.released.paths import run_neutrally
from tests.released.shop import HERE

FILE = HERE / "agent-steps-1" / "helpdesk.pickle"
BILLING = HERE / "agent-values-1" / "billing.py.txt"


def main() -> None:
    """Write the file of the present format, unless it exists."""
    from paxos_ray.agents.records import FORMAT

    file = HERE / f"agent-values-{FORMAT}" / "billing.pickle"
    if file.exists():
        sys.exit(f"{file} exists: what was released stays as it is")
    os.environ["PYDANTIC_AI_NO_VERSION_CHECK"] = "1"
    sys.path.append(mkdtemp())
    Path(sys.path[-1], "billing.py").write_text(BILLING.read_text())
    with testing.island() as island:
        chats = island.actors("chats", import_module("billing").Chat, source=True, hosts=1)
        chats["a"].ask.options(run_id="first").start()
        island.advance(0)
        file.parent.mkdir(exist_ok=True)
        file.write_bytes(save(island, "chats"))


if __name__ == "__main__":
    run_neutrally(main)
