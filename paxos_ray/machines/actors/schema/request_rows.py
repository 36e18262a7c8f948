"""Rows and IDs for requests (signals with a reply). Part of `Feature.REPLIES`."""

from typing import Final, NamedTuple

from paxos_ray.machines.actors.schema.retention_rows import TAG_LENGTH, tag_of

MIN_REPLY_TTL_MS: Final = 60_000
"""A reply is stored at least this long, so that its waiting caller can read it."""

NO_REPLY: Final = b""
"""The result of a request's idempotency key until the workflow replies."""


class OpenRequest(NamedTuple):
    """An unanswered request.

    Its reply is stored under `idempotency_key` for `ttl_ms`, with the `digest` used to compare
    repeated requests.
    """

    id: str
    idempotency_key: str
    ttl_ms: int
    digest: bytes


class ReplyRow(NamedTuple):
    """The encoded `reply` to a request, in `RunRow.replies`."""

    request_id: str
    reply: bytes


def request_id_for(idempotency_key: str, nonce: str) -> str:
    """Return the ID for a new request.

    A key can be reused after it expires, and a retried run can reply to the earlier request again.
    The `nonce` keeps that reply from reaching the later caller.
    """
    return tag_of(idempotency_key) + nonce


def key_tag_in(request_id: str) -> str:
    """Return the tag of a request's idempotency key."""
    return request_id[:TAG_LENGTH]


def reply_topic(idempotency_key: str) -> str:
    """Return the topic of a reply's `ResultEvent`. Run topics start with a digit."""
    return f"reply {tag_of(idempotency_key)}"
