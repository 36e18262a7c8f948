"""Durable actors: a method runs once, in a host, and the island replicates its outcome.

`calling.pending_calls` is the caller's side of the protocol, and `host` the host's. Both are pure,
so the simulator runs them, too. In real processes, `calling.caller` and `runtime` drive them. The
island's side is `machines.actors`. Nothing here knows Ray: `hosting` makes Ray actors of hosts.
"""
