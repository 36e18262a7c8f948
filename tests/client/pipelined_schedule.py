"""Seeded schedules in which a real client keeps many batches in flight to a real replica.

The network loses, duplicates and reorders requests and responses. Consensus is left out, which
makes a schedule cheap. Run many with `python -m tests.client.pipelined_schedule 5000`.
"""

import sys
from collections import Counter
from functools import partial
from random import Random

from paxos_ray import Position, TimedOut
from paxos_ray.client.leader_calls import OPEN, WRITE, LeaderCalls
from paxos_ray.client.response import Response
from paxos_ray.core.log import Entry
from paxos_ray.machines.operations import encode_open
from paxos_ray.machines.replica.replica import Replica
from paxos_ray.machines.replies import encode_replies
from paxos_ray.wire.messages import ClientAnswer

STEPS = 300
STEP_S = 0.01
LIFETIME_MS = 60_000
INCREMENT = ("total", "increment", (1,))
VALUE = ("total", "value", ())


class Schedule:
    """The n-th increment must return n, which checks both order and exactly-once. A read must
    reflect every write and read that finished before it started."""

    def __init__(self, seed):
        self.random = Random(seed)
        self.calls = LeaderCalls()
        self.calls.is_distant = True
        self.replica = Replica()
        self.now = 0.0
        self.packets = []
        self.fault_rate = 0.0
        self.writes = []
        self.reads = []  # each with the lowest value that it may return
        self.highest_seen = 0
        self.counts = Counter()

    def run(self):
        """Run the schedule and check it. Returns how often each fault occurred."""
        random = self.random
        self.calls.waiting.append((("", "create", ("total", "counter")), Response()))
        self._settle()
        self.fault_rate = random.choice((0.01, 0.05, 0.2))
        delivery_rate = random.choice((0.01, 0.05, 0.3))
        for _ in range(STEPS):
            self._call()
            if random.random() < 0.01:
                self.calls.is_distant = random.random() < 0.8
            if random.random() < delivery_rate:
                for _ in range(random.randrange(3 * len(self.packets) + 1)):
                    self._deliver()
            if self._happens("timeouts"):
                self._give_up(random.choice((0.1, 1.0)))
            self._send()
        self.fault_rate = 0.0
        self._settle()
        total = len(self.writes)
        assert [write.result(0) for write in self.writes] == list(range(1, total + 1))
        assert self.replica.ask(*VALUE).value == total
        assert all(read.result(0) >= lowest for read, lowest in self.reads)
        return self.counts

    def _happens(self, fault):
        happens = self.random.random() < self.fault_rate
        self.counts[fault] += happens
        return happens

    def _call(self):
        response = Response()
        response.when_done(partial(self._observe, response))
        if self.random.random() < 0.7:
            self.writes.append(response)
            self.calls.waiting.append((INCREMENT, response))
        else:
            self.reads.append((response, self.highest_seen))
            self.calls.read(VALUE, response)

    def _observe(self, response):
        if response.error is None:
            self.highest_seen = max(self.highest_seen, response.result(0))

    def _send(self):
        self.now += STEP_S
        while (call := self.calls.next(self.now)) is not None:
            self.packets.append(partial(self._serve, call, call.arguments))
            if call.session is not None:
                self.counts["batches"] += 1
                self.counts["with over 8 in flight"] += call.session.in_flight > 8

    def _deliver(self):
        if not self.packets:
            return
        index = self.random.randrange(len(self.packets)) if self._happens("reordered") else 0
        packet = self.packets.pop(index)
        if self._happens("duplicated"):
            self.packets.append(packet)
        if not self._happens("lost"):
            packet()

    def _give_up(self, share):
        for call in list(self.calls.open):
            if self.random.random() < share:
                self.calls.failed(call, TimedOut("lost"), self.now, self.random.random() < 0.3)

    def _settle(self):
        self._give_up(1.0)
        for _ in range(STEPS):
            self._send()
            while self.packets:
                self._deliver()
            if not self.calls.has_waiting:
                return
        raise AssertionError("the client is stuck")

    def _apply(self, body):
        previous = self.replica.applied
        return self.replica.apply(Entry(Position(1, previous.entry + 1), previous, 0, body))

    def _serve(self, call, arguments):
        if call.method == OPEN:
            self.calls.opened(call, self._apply(encode_open(LIFETIME_MS)).position, LIFETIME_MS)
            return
        if call.method == WRITE:
            replies = self._apply(*arguments).replies
        else:
            replies = [self.replica.ask(*query) for query, _ in call.queries]
        answer = ClientAnswer(self.replica.applied, encode_replies(replies))
        self.packets.append(partial(self._receive, call, answer))

    def _receive(self, call, answer):
        if call not in self.calls.open:
            call = self.calls.repetition_of(call, answer, self.now)
        if call is not None:
            self.calls.answered(call, answer)


def run_schedules(count):
    """Run the first `count` seeds, and return their total counts."""
    counts = Counter()
    for seed in range(count):
        try:
            counts += Schedule(seed).run()
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise
    return counts


if __name__ == "__main__":
    sys.stdout.write(f"{dict(run_schedules(int(sys.argv[1])))}\n")
