"""Watches and log streams, which follow one citizen at a time."""
