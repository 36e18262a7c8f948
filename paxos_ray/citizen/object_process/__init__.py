"""Runs large objects of users' classes in separate processes."""
