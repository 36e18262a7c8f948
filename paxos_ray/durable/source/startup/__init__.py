"""A folder for the `PYTHONPATH` of the programs that a deployed application starts."""
