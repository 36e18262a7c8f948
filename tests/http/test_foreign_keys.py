"""A response that contains another tenant's key causes a warning."""

import pytest
from pydantic import BaseModel, TypeAdapter

from paxos_ray import TenantKey
from paxos_ray.http import tenant_keys

pytestmark = pytest.mark.slow


class Receipt(BaseModel):
    payee: TenantKey


def test_a_foreign_key_is_reported_once_and_without_its_value(caplog):
    keys = tenant_keys.TenantKeys("warned/", TypeAdapter(str))
    assert keys.removed(Receipt(payee="warned/ann")).payee == "ann"
    assert keys.removed(Receipt(payee="")).payee == ""
    assert not caplog.messages
    for _ in range(2):
        assert keys.removed(Receipt(payee="bolt/bob")).payee == "bolt/bob"
    (warning,) = caplog.messages
    assert "another tenant" in warning and "bob" not in warning
