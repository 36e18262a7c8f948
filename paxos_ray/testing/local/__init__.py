"""`island`: an island in this process, without Ray."""
