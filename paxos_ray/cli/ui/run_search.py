"""The form fields for searching a group's runs."""

import re
from collections.abc import Mapping
from datetime import UTC

from paxos_ray.cli.ui.sheets import Field
from paxos_ray.cli.ui.texts import key_in
from paxos_ray.island.viewer import RunFilter, checked_filter, parse_tags

FIELDS = [
    Field("id", "Run ID"),
    Field("tenant", "Tenant"),
    Field("tags", "Tags", "name=value, …"),
    Field("actor", "Actor"),
    Field("method", "Method"),
    Field("since", "Created since (UTC)", "2026-01-31 15:00"),
    Field("until", "Created before (UTC)", "2026-02-01"),
    Field("ended_since", "Ended since (UTC)", "2026-01-31 15:00"),
    Field("ended_until", "Ended before (UTC)", "2026-02-01"),
]

_BETWEEN_TAGS = re.compile(r",\s*(?=[^=,]+=)")


def filter_in(state: str, typed: Mapping[str, str]) -> RunFilter:
    """Build a filter from a state (empty for any) and the text entered in `FIELDS`.

    Raises `InvalidArgument` if the input is invalid.
    """
    tags = typed.get("tags")
    actor = typed.get("actor")
    return checked_filter(
        state or None,
        tenant=typed.get("tenant") or None,
        tags=parse_tags(_BETWEEN_TAGS.split(tags)) if tags else None,
        key=key_in(actor) if actor else None,
        method=typed.get("method") or None,
        since=typed.get("since") or None,
        until=typed.get("until") or None,
        id=typed.get("id") or None,
        ended_since=typed.get("ended_since") or None,
        ended_until=typed.get("ended_until") or None,
        zone=UTC,
    )
