"""The replica, which applies log entries to sessions and objects.

Sessions store the error messages in replies, so those can change only with a feature level.
"""

from paxos_ray.released_names import serve_names

serve_names(__name__)  # for pickles from releases in which this was a module
