"""An embedded island beside DBOS on SQLite, each in a small program of its own."""
