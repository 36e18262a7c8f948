"""The message that tells an actor of a failed run: see `workflow(on_failure=…)`.

Its arguments are put together here, since `pickle` need not write the same bytes on all citizens.
They and the mark in its id are a stored format.
"""

from __future__ import annotations

import pickle
import re
from collections.abc import Mapping
from typing import Any, Final

from paxos_ray.machines.actors.schema.keys import decode_key
from paxos_ray.machines.actors.schema.run_rows import RunRecord

MAX_ERROR_LENGTH: Final = 8_192
"""The message has only the end of a longer error. It is part of `Feature.FAILURE_HANDLERS`."""

PINNED_MARK: Final = "-pin"
"""In the id of a message that earlier code is to handle. The version of that code follows."""

HANDLER_PREFIX: Final = "failure-"
"""The beginning of the id of a handler's run."""

_MARK_IN_ID: Final = re.compile(rf"[0-9a-f]*{PINNED_MARK}([0-9]{{1,14}})-[0-9]+-[0-9]+")
_RUN: Final = b"cpaxos_ray.durable.workflows.run\nRun\n"
_THIS_ISLAND: Final = b"cpaxos_ray.client.home\nhome_client\n)R"


def handler_in(deployment: Mapping[str, Any] | None, workflow: str) -> str:
    """The method that a deployment names for the failures of a workflow; empty if there is none."""
    if deployment is None or "on_failure" not in deployment:
        return ""
    return str(deployment["on_failure"].get(deployment["fingerprint"], {}).get(workflow, ""))


def pinned_version(group_id: str, message_id: str) -> int:
    """The version of the code that is to handle a message; 0 if that is the current one."""
    found = _MARK_IN_ID.fullmatch(message_id, len(group_id))
    return int(found[1]) if found and message_id.startswith(group_id) else 0


def arguments_for(group: str, run: RunRecord) -> bytes:
    """The pickle of `((handle, error), {})`, with the `Run` and the error of a failed run."""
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
