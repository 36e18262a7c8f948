"""The users' classes in a host, and the pickles of their states and items."""
