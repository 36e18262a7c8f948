"""The pin on an application's files in Ray's control service."""

from unittest.mock import Mock

from paxos_ray import RayNotInitialised
from paxos_ray.hosting import task_versions


def test_it_is_renewed_through_errors_until_its_connection_closes(monkeypatch):
    monkeypatch.setattr(task_versions, "PIN_S", 0)
    pin = Mock(side_effect=[ConnectionError, None, SystemExit("renewed for a later connection")])
    monkeypatch.setattr(task_versions, "call_ray", pin)
    connection = Mock(end=iter([None, None, RayNotInitialised("shut down")]).__next__)
    task_versions._renew_pin(connection, "uri", b"")
    assert pin.call_count == 2
