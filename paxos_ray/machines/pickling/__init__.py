"""Pickles and digests of users' own values, exceptions and classes."""
