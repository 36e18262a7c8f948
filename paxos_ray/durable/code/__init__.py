"""Reads the users' code, and describes it in deployments: its digests, versions and migrations."""
