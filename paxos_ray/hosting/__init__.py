"""Hosts of durable actors as Ray actors. The coordinator starts them: see `maintenance.hosts`."""
