"""Tables that lie in a file, so that they can outgrow memory."""
