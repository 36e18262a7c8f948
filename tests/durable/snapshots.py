"""Shows that the state of a test island survives a snapshot."""

import pickle


def restore(island):
    """Replace the island's state by what a snapshot has of it."""
    server = island._server
    with server._lock:
        replica = server._replica
        digest = replica.digest()
        replica.restore(pickle.loads(pickle.dumps(replica.snapshot())))
        assert replica.digest() == digest
