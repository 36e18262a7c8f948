"""Valid calls that give each kind of standard object some state."""

TWICE = {
    "map": [("put", "a", 1, 50, True), ("put", "b", [1], None, False)],
    "lock": [("acquire", 50, True, "x"), ("acquire",)],
    "semaphore": [("acquire", 1, 50), ("acquire",)],
    "election": [("campaign", "x", 50), ("campaign", "y")],
    "barrier": [("arrive", 1, True, "x"), ("arrive", 2)],
    "queue": [
        *(("put", "x", 1), ("put", "y"), ("take", 50), ("bury", 1, "torn"), ("take", 50)),
        *(("request", "z", 0, 50), ("limit_attempts", 3)),
        *(("request_kept", "a", 0, None, 100), ("take",), ("answer", 4, ["result"])),
        *(("claim", 50), ("request_kept", "b", 0, None, 100), ("claim",)),
    ],
    "rate_limiter": [
        *(("configure", 5, 0.1), ("acquire", 2), ("report", 1), ("acquire", 3), ("acquire", 1)),
        *(("acquire", 5, "ann"), ("acquire", 1, "ann"), ("cancel", 4)),
    ],
    "sequence": [("reserve", 5)],
    "list": [("extend", ["x", [1]]), ("appendleft", None)],
    "set": [("add_many", ["x", [1], 1, True])],
}
"""Calls after which there is something of everything."""
