"""The commands of `paxos-ray`."""
