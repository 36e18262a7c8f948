"""The caller's side of the protocol: how a process sends calls and waits for their results."""
