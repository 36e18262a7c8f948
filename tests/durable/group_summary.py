"""What a citizen reports of an invented group of durable actors."""

BACKLOG = {"waiting": 2, "dead": 0, "bytes": 50, "max_waiting": 100}
SUMMARY = {
    **BACKLOG,
    "class": "Cart",
    "version": 2,
    "wanted": 1,
    "settled": True,
    "error": None,
    "hosts": [("h-1", 2, "node", 17, 128)],
    "actors": 5,
    "timers": 3,
    "failed migrations": {},
}
