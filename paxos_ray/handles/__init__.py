"""Handles of replicated objects, and iterators over their events and over the log."""
