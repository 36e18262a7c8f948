"""The keys, rows and answers of the store. Hosts, callers and commands import them, too."""
