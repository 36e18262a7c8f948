"""Client call histories and their consistency checks."""

from paxos_ray.released_names import serve_names

serve_names(__name__)  # for pickles from releases where this was a module
