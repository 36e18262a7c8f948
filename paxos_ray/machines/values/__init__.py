"""Plain values: their checks, conversion, limits, sizes, pickles and digests."""
