"""The protocol of a host of durable actors. It is pure: `runtime` gives it threads and the time."""
