"""The file format of backups."""
