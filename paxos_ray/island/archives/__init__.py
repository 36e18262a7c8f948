"""Lists, checks and flushes an island's archive from a client."""
