"""`embed`: a stored island of one citizen, in the program's own process."""
