"""Session and eventual reads, which the client sends to citizens directly."""
