"""The host of durable actors: its protocol, and the threads that run their methods."""
