"""The files of an island: those of its citizens, its backups and its archive. With them, an island
outlives its processes and its cluster."""
