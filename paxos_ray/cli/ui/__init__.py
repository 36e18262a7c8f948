"""The web pages of `paxos-ray ui`: their server, their JSON endpoints, and their files."""
