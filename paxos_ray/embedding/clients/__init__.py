"""Lets other processes call the worker that has embedded an island."""
