"""A shop that takes orders, and bills each exactly once."""
