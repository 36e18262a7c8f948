"""Serves a replica's data to clients: answers to reads, events, and the log."""
