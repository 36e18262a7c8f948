"""Describes frames, arrays and tensors from their pickles, without loading their libraries."""
