"""A value that is too large for the log, and one that fills an island."""

SIZE = 5 << 20
LARGE = bytes(SIZE)


def fill(island):
    island.map("ballast").put("a", bytes(2 << 20))
    island.set_quota(1 << 20)
