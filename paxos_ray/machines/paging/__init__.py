"""Large collections in pages, so that copying or freeing one causes no long pause."""
