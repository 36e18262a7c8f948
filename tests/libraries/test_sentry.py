"""What Sentry's own integration with `logging` gets from a host."""

from __future__ import annotations

import json
import subprocess
import sys
from textwrap import dedent

import pytest

from tests.support.soon import SOON_S

pytest.importorskip("sentry_sdk")

pytestmark = pytest.mark.slow

APPLICATION = """
    import logging, queue
    import sentry_sdk
    from sentry_sdk.integrations.logging import LoggingIntegration
    from sentry_sdk.transport import Transport
    import paxos_ray

    events = queue.Queue()

    class Collector(Transport):
        def capture_envelope(self, envelope):
            if event := envelope.get_event():
                events.put(event)

    integrations = [LoggingIntegration(event_level=logging.ERROR)]
    sentry_sdk.init("http://key@127.0.0.1:9/1", transport=Collector, integrations=integrations)

    def charge():
        raise ValueError("declined")

    @paxos_ray.hosted(around=sentry_sdk.isolation_scope)
    class Order:
        @paxos_ray.workflow
        async def place(self):
            await paxos_ray.step.options(attempts=2, pause_s=0)(charge)

        def refund(self):
            raise paxos_ray.DoNotRetry("too late")
"""

# Sentry changes its whole process.
PROGRAM = """
    import json
    import paxos_ray.testing
    from shop import Order, events

    with paxos_ray.testing.island() as island:
        order = island.actors("orders", Order, source=True)["ann"]
        order.place.options(run_id="first").start()
        print(json.dumps(events.get()))
        island.kill_hosts()
        order.refund.send()
        print(json.dumps(events.get()))
"""


def test_a_failed_run_and_a_dead_message_become_events(tmp_path):
    (tmp_path / "shop.py").write_text(dedent(APPLICATION))
    command = [sys.executable, "-c", dedent(PROGRAM)]
    output = subprocess.check_output(command, cwd=tmp_path, timeout=SOON_S)
    run, message = map(json.loads, output.splitlines())
    error = run["exception"]["values"][-1]
    assert (error["type"], error["value"]) == ("ValueError", "declined")
    assert "place" in [frame["function"] for frame in error["stacktrace"]["frames"]]
    assert run["extra"]["paxos_run"] == "first"
    assert message["exception"]["values"][-1]["value"] == "too late"
