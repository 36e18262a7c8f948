"""The time to launch an island, to its first result, and of an empty detached step."""
