"""Tables that lie in a file, so that they can outgrow memory. See `docs/state-file.md`."""
