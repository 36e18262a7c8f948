"""Access to files on servers, through fsspec. `locations` imports it only for URLs."""
