"""The speed of backups, compared with release 0.15.0."""
