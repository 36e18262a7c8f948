"""The data that callers, hosts and the store share, and how it is encoded."""
