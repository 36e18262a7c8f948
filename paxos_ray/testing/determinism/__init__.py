"""`twice`: runs a replicated class on two replicas, and compares them after each call."""
