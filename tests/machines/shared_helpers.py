"""A module that `shared` refers to as a whole."""

SEEN: list[int] = []
count = 0
