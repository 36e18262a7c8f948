"""Three Legislators agree on a list, lose their leader, and replay their recording bit for bit.

A plain loop supplies the network and the clock, so this program needs neither Ray nor threads. It
keeps nothing on disk except the recording. For restarts, see `docs/legislator.md`.

Pass a directory to keep the recording, and view it with `paxos-ray ui DIRECTORY`.
"""

import sys
import tempfile

from paxos_ray import Citizen, Position
from paxos_ray.simulation import Recording, records, replay

REPUBLIC = "harbor"


class Node:
    """A Legislator and its application, which is a list of ships."""

    def __init__(self, legislator):
        self.legislator = legislator
        self.ships = []
        self.applied = Position(0, 0)

    def apply(self):
        """Apply the new entries. Call this after every Legislator call, before they are trimmed."""
        if self.legislator.stateful:
            self._append(self.legislator.log.after(self.applied))

    def copy_state(self, now, donor):
        """Install another node's state, if this node's log connects to it."""
        entries = self.legislator.log.after(donor.applied)
        if donor.legislator.stateful and entries is not None:
            self.ships = list(donor.ships)
            self.applied = donor.applied
            self._append(entries)
            self.legislator.acclimate(now)
            self.apply()

    def _append(self, entries):
        for entry in entries:
            if entry.position.entry != 0:  # entry 0 is a government
                self.ships.append(entry.body)
            self.applied = entry.position


class Network:
    """Carries pulses between the live nodes, on a simulated clock."""

    def __init__(self):
        self.nodes = {}
        self.now = 0

    def run(self, duration_ms):
        """Advance the clock in steps of 10 ms."""
        for _ in range(duration_ms // 10):
            self.now += 10
            for node in self.nodes.values():
                self._take_turn(node)

    def _take_turn(self, node):
        node.legislator.tick(self.now)
        node.apply()
        while True:
            pulse = node.legislator.outbox()
            node.apply()
            if pulse is None:
                break
            replies = {}
            for to, request in pulse.envelopes:
                if to in self.nodes:  # a dead node does not reply
                    replies[to] = self.nodes[to].legislator.receive(self.now, request)
                    self.nodes[to].apply()
            node.legislator.sent(self.now, pulse, replies)
            node.apply()
        if node.legislator.donor in self.nodes:
            node.copy_state(self.now, self.nodes[node.legislator.donor])

    def write(self, ship):
        """Offer an entry to each node. Only the leader accepts it."""
        for id, node in self.nodes.items():
            receipt = node.legislator.enqueue(self.now, REPUBLIC, ship)
            node.apply()
            if receipt.accepted:
                self.run(100)
                position = dict(node.legislator.outcomes())[receipt.ticket]
                print(f"{id} committed {ship} at {position}")
                return


def main(directory):
    """Run the three Legislators, and then replay each one from its record."""
    network = Network()
    with Recording(directory) as recording:  # `recording(id)` is a `Legislator(id)` that records
        founder = network.nodes["a"] = Node(recording("a"))
        founder.legislator.bootstrap(network.now, REPUBLIC, {})
        founder.apply()
        for id in ("b", "c"):
            network.nodes[id] = Node(recording(id))
            network.nodes[id].legislator.join(network.now, REPUBLIC, cookie=1)
            founder.legislator.embark(network.now, REPUBLIC, Citizen(id=id, cookie=1))
            founder.apply()
        network.run(1_000)
        print("voters:", *founder.legislator.government.parliament)
        network.write("Argo")

        del network.nodes["a"]
        print("the leader is gone")
        network.run(2_000)  # long enough for a timeout and an election
        network.write("Beagle")
        for id, node in network.nodes.items():
            print(f"{id} has {node.ships}")

    for path in records(directory):
        replayed = replay(path)
        verdict = "identical" if replayed.difference is None else "different"
        print(f"replayed {replayed.inputs} calls to {replayed.citizen}: {verdict}")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(sys.argv[1] if len(sys.argv) > 1 else temporary)
