"""What user code has on a host besides its state: transient values and numeric settings."""
