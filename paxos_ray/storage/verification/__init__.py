"""Checks backups and archives without unpickling them."""
