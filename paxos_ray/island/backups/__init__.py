"""Takes backups of a running island and restores them."""
