"""Finds the values and code that would not behave on a host or citizen as they do in a program."""
