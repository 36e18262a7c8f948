"""Simulated clients, the objects that they call, and the checks of their results."""

from paxos_ray.released_names import finder

__getattr__ = finder(__name__)  # for pickles of releases in which this was a module
