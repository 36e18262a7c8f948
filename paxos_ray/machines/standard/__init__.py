"""The standard objects: counter, map, queue, lock and the others."""
