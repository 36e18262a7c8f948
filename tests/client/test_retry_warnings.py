"""Which failures of its calls a client logs."""

from unittest import mock

import pytest

from paxos_ray.client.retries import Retries
from paxos_ray.coordinator.relaying.leader_queue import _restarting_error
from paxos_ray.lines.errors import decode_error, encode_error


@pytest.mark.parametrize(("error", "warnings"), [(_restarting_error(), 0), (KeyError("a bug"), 1)])
def test_the_planned_restart_of_a_relay_is_not_logged(error, warnings, caplog):
    client = mock.Mock(**{"link.end.return_value": None})
    calls = mock.Mock()
    Retries(client, calls, float).failed(mock.Mock(), decode_error(encode_error(error)), None)
    assert (calls.failed.call_count, len(caplog.records)) == (1, warnings)
