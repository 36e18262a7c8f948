"""Stored islands whose state is larger than their memory."""
