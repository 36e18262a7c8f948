"""The standard objects: counter, map, queue, lock and the others."""

from paxos_ray.released_names import serve_names

serve_names(__name__)  # for pickles from releases in which this package was a module
