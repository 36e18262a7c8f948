"""Tries new code on the open runs of a group before it is deployed: see `check_runs`."""
