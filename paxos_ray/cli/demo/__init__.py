"""`paxos-ray demo`: counts words on an island while it kills the leader and scales."""
