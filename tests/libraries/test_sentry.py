"""What Sentry's own integration with `logging` gets from a host."""

import json
import signal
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
    sentry_sdk.init(
        "http://key@127.0.0.1:9/1",
        transport=Collector,
        integrations=integrations,
        auto_enabling_integrations=False,  # they import every library that is installed
    )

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


KILLED = """
    import signal, sys
    import paxos_ray, shop
    from paxos_ray.embedding import shutdown

    shutdown.FLUSH_TIMEOUT_S = 1000

    def flush(*_, **__):
        while not shop.events.empty():
            print(shop.events.get()["exception"]["values"][-1]["value"], flush=True)

    shop.Collector.flush = flush
    island = paxos_ray.embed("shop", storage="state", grace_s=int(sys.argv[1]))
    try:
        island.actors("orders", shop.Order, source=True)["ann"].place()
    except ValueError:
        signal.raise_signal(signal.SIGTERM)
    island.serve_forever()
"""


@pytest.mark.parametrize("grace_s", ["0", "1000"])
def test_queued_events_are_sent_before_a_signal_kills_the_program(tmp_path, grace_s):
    (tmp_path / "shop.py").write_text(dedent(APPLICATION))
    command = [sys.executable, "-c", dedent(KILLED), grace_s]
    ended = subprocess.run(command, cwd=tmp_path, timeout=SOON_S, capture_output=True, check=False)
    assert (ended.returncode, ended.stdout) == (-signal.SIGTERM, b"declined\n"), ended.stderr
