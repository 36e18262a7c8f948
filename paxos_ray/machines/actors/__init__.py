"""The store of a group of durable actors: see `store`. It never runs users' code."""
