"""Digests of values and code. Most are stored, so their results must never change."""
