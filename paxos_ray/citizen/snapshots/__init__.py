"""Snapshots of the application's state, for citizens that cannot catch up from the log."""
