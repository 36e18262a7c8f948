"""Relays pulses between citizens, and clients' calls to the leader."""
