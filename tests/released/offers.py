"""Writes open runs of an agent with a validator to `tests/released/agent-answers-1`. It needs
Pydantic AI and release 0.14.0, which showed every response. See README.md.

python -m tests.released.offers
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

FILE = HERE / "agent-answers-1" / "offers.pickle"

RESPONSES = {
    "accepted": "5% off.",
    "changed": "5% secret off.",
    "rejected": "90% off.|refund|5% secret off.",
}
"""Those of the model, by the actor's key. The last run waits for an approval."""


def main() -> None:
    """Write the file, unless it exists."""
    if FILE.exists():
        sys.exit(f"{FILE} exists: what was released stays as it is")
    os.environ["PYDANTIC_AI_NO_VERSION_CHECK"] = "1"
    sys.path.append(mkdtemp())
    Path(sys.path[-1], "offers.py").write_text(FILE.with_suffix(".py.txt").read_text())
    with testing.island() as island:
        chats = island.actors("chats", import_module("offers").Chat, source=True, hosts=1)
        for key, responses in RESPONSES.items():
            chats[key].ask.options(run_id="first").start(responses)
        island.advance(0)
        chats.run("rejected", "first").signal("approval", {"id": "wrong", "approved": True})
        island.advance(0)
        FILE.write_bytes(save(island, "chats"))


if __name__ == "__main__":
    run_neutrally(main)
