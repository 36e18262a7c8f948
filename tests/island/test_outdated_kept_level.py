"""A kept level that an earlier release has since risen above. Runs without Ray."""

from __future__ import annotations

from unittest.mock import MagicMock, Mock

import pytest

from paxos_ray.island import citizen_renewal, renewal
from paxos_ray.machines import LEVEL
from paxos_ray.transport.ray_internals import store_kept_level, stored_kept_level
from tests.core.harness import government
from tests.support.soon import SOON_S


@pytest.mark.parametrize(("kept", "seen"), [(LEVEL - 2, 0), (LEVEL - 1, LEVEL - 1)])
def test_new_citizens_find_no_kept_level_below_the_islands(kept, seen, monkeypatch):
    """They would offer it, and a coordinator before 0.17 would reject them as too old."""
    values = {}
    kv = "ray.experimental.internal_kv"
    monkeypatch.setattr(f"{kv}._internal_kv_get", values.get)
    monkeypatch.setattr(f"{kv}._internal_kv_put", lambda key, value, _: values.update({key: value}))
    monkeypatch.setattr(citizen_renewal, "call_ray", lambda function, *rest: function(*rest))
    for step in ("checks", "check_size", "restart_older_relays"):
        monkeypatch.setattr(renewal, step, Mock())
    monkeypatch.setattr(renewal, "replace_citizens", Mock(side_effect=InterruptedError))
    control = MagicMock(**{"client.level": LEVEL - 1, "progress.return_value.republic": "shop"})

    store_kept_level("shop", kept)
    with pytest.raises(InterruptedError):
        renewal.renew_island(control, government("ab", "c"), SOON_S, False, keep_level=False)
    assert stored_kept_level("shop") == seen
