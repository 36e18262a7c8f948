"""`attach`, and the clients and commands that reach an island through a folder or a gateway."""
