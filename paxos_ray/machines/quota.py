"""An island's quota.

Sizes are estimates that differ between citizens, so no call depends on them. Instead, the leader
measures its own state and writes a `SetFull` entry whenever its verdict changes. From that entry
on, all citizens reject the same calls (see `Context.may_grow`).
"""

from typing import NamedTuple


class Quota(NamedTuple):
    """The limit in bytes, if any, and whether the state has reached it."""

    limit: int | None = None
    is_full: bool = False

    def with_limit(self, limit: int | None) -> Quota:
        """Return the quota with a new limit. A raised quota is not full until the leader says
        so.
        """
        is_raised = limit is None or limit > (self.limit or 0)
        return Quota(limit, self.is_full and not is_raised)
