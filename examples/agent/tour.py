"""Starts the agent's server, and uses it with curl while the agent's host is killed twice. Then
five releases change the agent, each while a conversation waits for its approval.

    python examples/agent/tour.py

It checks all that it gets.
"""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from socket import socket
from types import ModuleType
from typing import Any, NamedTuple

import server
from ray import serve

CURL = ["curl", "--silent", "--show-error", "--no-buffer", "--noproxy", "*", "--max-time", "180"]

RELEASES = [
    {"I am sorry about that.": "What a pity."},
    {'"refund"': '"pay_back"', "def refund": "def pay_back", "[refund]": "[pay_back]"},
    {'"euros": 30': '"cents": 500', "(euros: int)": "(cents: int)", "(euros)": "(cents // 100)"},
    {"DurableModel": "RecordedModel", 'key="model"': 'key="think"', "What a pity.": "Oh dear."},
    {"self.history": "self.messages"},
]
"""Their edits of server.py. The last one needs a migration."""


class Event(NamedTuple):
    """A server-sent event."""

    id: str
    kind: str
    data: dict[str, Any]


def post(path: str, key: str = "", **body: Any) -> int:
    """Send JSON, and return the status code."""
    headers = ["-H", f"Idempotency-Key: {key}", "-H", "Content-Type: application/json"]
    command = [*CURL, url + path, *headers, "-d", json.dumps(body), "-w", " %{http_code}"]
    answer = subprocess.check_output(command, text=True)
    print("POST", path, body, "->", answer)
    return int(answer[-3:])


def events(path: str, after: str = "0") -> Iterator[Event]:
    """The events of a run. Dropping the iterator breaks the connection."""
    command = [*CURL, f"{url}{path}/events", "-H", f"Last-Event-ID: {after}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as curl:
        try:
            while lines := list(iter(lambda: curl.stdout.readline().strip(), "")):
                print("   ", *lines)
                fields = dict(line.split(": ", 1) for line in lines)
                yield Event(fields.get("id", ""), fields["event"], json.loads(fields["data"]))
        finally:
            curl.kill()


def kill_the_host() -> None:
    """The island starts another one."""
    os.kill(chats.status().hosts[0].pid, signal.SIGKILL)
    print("the host was killed")


def rename_history(chat: Any) -> None:
    """A migration."""
    chat.messages = vars(chat).pop("history")


with socket() as free:
    free.bind(("127.0.0.1", 0))
    _, port = free.getsockname()
island, url = server.start(port), f"http://127.0.0.1:{port}/chats"
chats = island.actors("chats")

# A question that is sent twice is one run.
assert post("/ann", "q1", text="My rope tore") == 202
assert post("/ann", "q1", text="My rope tore") == 202
assert post("/ann", "q1", text="My sail tore") == 422

# The run waits for its approval, also without its host.
approval = next(events("/ann/q1"))
kill_the_host()
assert post(f"/ann/q1/approvals/{approval.data['id']}", approved=True) == 200

# The host and the reader are lost in the middle of the answer.
first = next(events("/ann/q1", after=approval.id))
kill_the_host()
*rest, end = events("/ann/q1", after=first.id)
text = ""
for event in [first, *rest]:
    text = "" if event.kind == "reset" else text + event.data["text"]
assert text == "I am sorry about that. Your refund was paid. "
assert end.data == {"state": "completed"}
model_call, tool_call, _ = chats.run("ann", "q1").steps()
assert len(model_call.attempts) == len(tool_call.attempts) == 1

# The stop button.
assert post("/ann/q2/stop") == 404
assert post("/ann", "q2", text="My sail tore") == 202
approval = next(events("/ann/q2"))
assert post("/ann/q2/stop") == 200
assert next(events("/ann/q2", after=approval.id)).data == {"state": "cancelled"}
assert post(f"/ann/q2/approvals/{approval.data['id']}", approved=True) == 409

assert island.counter("refunded").value() == 30
print("one refund was paid, once")

# Each conversation ends with the prompt, the tool and the classes with which it has begun.
source = Path(server.__file__).read_text()
for number, edits in enumerate(RELEASES):
    assert post(f"/{number}", "q1", text="My mast broke") == 202
    next(events(f"/{number}/q1"))
    for old, new in edits.items():
        source = source.replace(old, new)
    release = sys.modules["server"] = ModuleType("server")
    exec(source, vars(release))
    island.actors("chats", release.Chat, migrate=[rename_history] * (edits is RELEASES[-1]))
assert len(chats.status().versions) == len(RELEASES)
for number in range(len(RELEASES)):
    approval = next(events(f"/{number}/q1"))
    assert post(f"/{number}/q1/approvals/{approval.data['id']}", approved=True) == 200
openings = [chats.run(str(n), "q1").result(180).split(" Your")[0] for n in range(len(RELEASES))]
assert openings == ["I am sorry about that.", *["What a pity."] * 3, "Oh dear."]
assert island.counter("refunded").value() == 30 + 3 * 30 + 2 * 5

# The next question gets the newest code, and the migrated conversation.
assert post("/0", "q2", text="And my oar") == 202
assert next(events("/0/q2")).data["arguments"] == {"cents": 500}
assert len(chats.inspect("0").attributes["messages"]) == 4
print("five releases have paused no conversation")
serve.shutdown()
island.shutdown()
