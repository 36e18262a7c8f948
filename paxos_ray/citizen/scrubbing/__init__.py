"""Removes the remaining bytes of erased actors from a citizen's files."""
