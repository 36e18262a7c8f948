"""Reads and writes archives: an island's log and periodic copies of its state."""
