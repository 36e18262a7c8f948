"""Publish and subscribe, built from an actor and `send`. A host is killed, but no event is lost."""

import os
import signal
import time

import ray

import paxos_ray


class Reader:
    """A subscriber. If it is slow or failing, only its own messages wait."""

    def __init__(self) -> None:
        self.events = paxos_ray.DurableList[int]()

    def receive(self, event: int) -> None:
        """Handle an event."""
        self.events.append(event)

    @paxos_ray.query
    def received(self) -> list[int]:
        """Return the events so far."""
        return list(self.events)


class Topic:
    """The subscribers to one topic."""

    def __init__(self) -> None:
        self.subscribers: dict[str, paxos_ray.ActorHandle[Reader]] = {}

    def subscribe(self, name: str, reader: paxos_ray.ActorHandle[Reader]) -> None:
        """Deliver future events to a reader."""
        self.subscribers[name] = reader

    def unsubscribe(self, name: str) -> None:
        """Stop delivering events to a reader."""
        self.subscribers.pop(name, None)

    def publish(self, event: int) -> None:
        """Send an event to all subscribers in one commit, so that none of them can miss it."""
        for reader in self.subscribers.values():
            reader.receive.send(event)


ray.init(include_dashboard=False)
island = paxos_ray.launch("news", citizens=3, progress=False)
topics, readers = island.actors("topics", Topic, hosts=1), island.actors("readers", Reader, hosts=1)
weather = topics["weather"]
for name in ("ann", "bob"):
    weather.subscribe(name, readers[name])

for event in range(100):
    if event == 50:
        weather.unsubscribe.send("bob")
        os.kill(topics.status().hosts[0].pid, signal.SIGKILL)
    weather.publish.send(event)
while topics.waiting() or readers.waiting():
    time.sleep(0.01)

print("ann received all 100, once each and in order:", readers["ann"].received() == [*range(100)])
print("bob received only the first 50:", readers["bob"].received() == [*range(50)])
island.shutdown()
