"""The replica: applies log entries to the sessions and the objects.

The texts of errors in replies are stored in sessions, so they change only with a feature level.
"""

from paxos_ray.released_names import finder

__getattr__ = finder(__name__)  # for pickles of releases in which this was a module
