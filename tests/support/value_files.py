"""Values that are too large to be stored with a large map's keys, so that each gets a file."""

from paxos_ray.handles.large_map import MAX_INLINE_BYTES


def padded(text: str) -> str:
    """Return the text with enough padding to get a file."""
    return text + "." * MAX_INLINE_BYTES


LOGO = padded("pixels")
