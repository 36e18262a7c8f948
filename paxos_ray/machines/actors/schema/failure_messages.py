"""The message that notifies an actor of a failed run. See `workflow(on_failure=…)`.

Its arguments are serialized by hand because `pickle` output may differ between citizens. The
arguments and the marker in the message ID are a stored format.
"""

import pickle
import re
from collections.abc import Mapping
from typing import Any, Final

from paxos_ray.machines.actors.schema.keys import decode_key
from paxos_ray.machines.actors.schema.run_rows import RunRecord

MAX_ERROR_LENGTH: Final = 8_192
"""Only the end of a longer error is included. Part of `Feature.FAILURE_HANDLERS`."""

PINNED_MARK: Final = "-pin"
"""Marks the ID of a message that older code must handle. That code's version follows."""

HANDLER_PREFIX: Final = "failure-"
"""The prefix of a handler's run ID."""

_MARK_IN_ID: Final = re.compile(rf"[0-9a-f]*{PINNED_MARK}([0-9]{{1,14}})-[0-9]+-[0-9]+")
_RUN: Final = b"cpaxos_ray.durable.workflows.run\nRun\n"
_THIS_ISLAND: Final = b"cpaxos_ray.client.home\nhome_client\n)R"


def handler_in(deployment: Mapping[str, Any] | None, workflow: str) -> str:
    """Return a workflow's failure handler in a deployment, or an empty string."""
    if deployment is None or "on_failure" not in deployment:
        return ""
    return str(deployment["on_failure"].get(deployment["fingerprint"], {}).get(workflow, ""))


def pinned_version(group_id: str, message_id: str) -> int:
    """Return the code version that must handle a message, or 0 for the current one."""
    found = _MARK_IN_ID.fullmatch(message_id, len(group_id))
    return int(found[1]) if found and message_id.startswith(group_id) else 0


def arguments_for(group: str, run: RunRecord) -> bytes:
    """Return the pickle of `((handle, error), {})` with a failed run's `Run` and error."""
    names = _THIS_ISLAND + _text(group) + _key(run.key) + _text(run.id)
    handle = _RUN + pickle.MARK + names + pickle.TUPLE + pickle.REDUCE
    args = handle + _text(run.note[-MAX_ERROR_LENGTH:]) + pickle.TUPLE2
    return pickle.PROTO + b"\x05" + args + pickle.EMPTY_DICT + pickle.TUPLE2 + pickle.STOP


def _text(text: str) -> bytes:
    encoded = text.encode(errors="surrogatepass")
    return pickle.BINUNICODE + len(encoded).to_bytes(4, "little") + encoded


def _key(encoded: str) -> bytes:
    key = decode_key(encoded)
    if isinstance(key, str):
        return _text(key)
    if isinstance(key, int):
        return pickle.LONG + b"%d\n" % key
    return b"cuuid\nUUID\n" + _text(key.hex) + pickle.TUPLE1 + pickle.REDUCE
