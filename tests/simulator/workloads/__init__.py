"""Simulated clients, the objects they call, and checks on their results."""
