"""Runs of one step on a stored island with many runs, beside an earlier release and DBOS."""
