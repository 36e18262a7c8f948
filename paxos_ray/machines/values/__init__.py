"""Validation, conversion, limits, sizes, pickling and digests for plain values."""

from paxos_ray.released_names import serve_names

serve_names(__name__)  # for methods that 0.3 to 0.5 pickled
