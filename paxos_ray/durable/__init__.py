"""Durable actors: a method runs once, in a host, and the island replicates its outcome.

`calls` is the caller's side of the protocol, and `host.host` the host's. Both are pure objects,
which the simulator runs, too. The island's side is `machines.actors.store`. Nothing here
knows Ray: `hosting` makes Ray actors of hosts.
"""
