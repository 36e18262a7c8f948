"""Share a model API's two quotas among Ray Data workers while the leader is killed.

    pip install 'ray[data]'
    python examples/rate_limiter.py

A local mock API limits both requests and tokens, and reports each request's tokens only in its
response. The workers' estimates are twice too high, so they settle each grant to free the rest.
"""

import json
import os
import signal
import threading
import time
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any, ClassVar

import ray
import ray.data

import paxos_ray
from paxos_ray import Rate

REQUESTS, TOKENS, PERIOD_S = 80, 5_000, 10
TRAVEL_S = 1.5  # how much longer one request may take to reach the API than another
PROMPTS = [" ".join(["word"] * (20 + number * 37 % 101)) for number in range(200)]


class MockApi(BaseHTTPRequestHandler):
    """Counts a token for each word, and rejects a request that exceeds either quota."""

    served: ClassVar[list[tuple[float, int]]] = []  # each request's time and tokens
    rejected: ClassVar[int] = 0

    def do_POST(self) -> None:
        """Respond with the request's usage, or with a time to retry."""
        tokens = len(self.rfile.read(int(self.headers["Content-Length"])).split())
        now = time.monotonic()
        recent = [used for served_at, used in self.served if served_at > now - PERIOD_S]
        if len(recent) < REQUESTS and sum(recent) + tokens <= TOKENS:
            self.served.append((now, tokens))
            self.send_response(200)
        else:
            MockApi.rejected += 1
            self.send_response(429)
            self.send_header("Retry-After", "1")
        self.end_headers()
        self.wfile.write(json.dumps({"total_tokens": tokens}).encode())

    def log_message(self, *_: object) -> None:
        """Log nothing."""


class Complete:
    """A Ray Data worker that sends each prompt to the API."""

    def __init__(self, llm: paxos_ray.RateLimiter, port: int) -> None:
        self.llm, self.port = llm, port

    def __call__(self, row: dict[str, Any]) -> dict[str, Any]:
        """Wait for the quotas, make the request, and report its true cost."""
        estimate = 2 * len(row["item"].split())
        while True:
            grant = self.llm.acquire({"requests": 1, "tokens": estimate})
            connection = HTTPConnection("127.0.0.1", self.port)
            connection.request("POST", "/", row["item"])
            with connection.getresponse() as response:
                if response.status == 429:  # for example, because another team shares the API key
                    self.llm.pause(float(response.headers["Retry-After"]))
                    continue
                tokens = json.load(response)["total_tokens"]
            grant.settle({"tokens": tokens})
            return {"tokens": tokens}


def kill_leader(island: paxos_ray.Island) -> None:
    """Kill the leader in the middle of the first burst of requests."""
    pid = island.status().leader_pid
    while len(MockApi.served) < 20:
        time.sleep(0.01)
    os.kill(pid, signal.SIGKILL)
    print("killed the leader during the job")


def main() -> None:
    """Run the job, and compare its tokens with what the API would have allowed in that time."""
    server = HTTPServer(("127.0.0.1", 0), MockApi)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    ray.init(include_dashboard=False)
    ray.data.DataContext.get_current().enable_progress_bars = False
    island = paxos_ray.launch("quota", citizens=3, progress=False)
    period_s = PERIOD_S + TRAVEL_S
    quotas = {"requests": Rate(REQUESTS, period_s), "tokens": Rate(TOKENS, period_s)}
    llm = island.rate_limiter("llm", quotas)
    threading.Thread(target=kill_leader, args=(island,), daemon=True).start()

    prompts = ray.data.from_items(PROMPTS, override_num_blocks=20)
    rows = prompts.map(
        Complete,
        fn_constructor_args=(llm, server.server_port),
        compute=ray.data.ActorPoolStrategy(size=3),
        num_cpus=0.25,
    ).take_all()

    periods = (MockApi.served[-1][0] - MockApi.served[0][0]) // PERIOD_S + 1
    share = sum(row["tokens"] for row in rows) / (periods * TOKENS)
    print(f"prompts: {len(rows)}, rejected: {MockApi.rejected}")
    print(f"used {share:.0%} of the token quota in {periods:.0f} periods")
    island.shutdown()


if __name__ == "__main__":
    main()
