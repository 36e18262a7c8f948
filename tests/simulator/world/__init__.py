"""A simulated island: virtual time, citizens, the network, and the invariants."""
