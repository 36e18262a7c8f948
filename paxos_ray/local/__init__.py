"""What the islands in a program's own process share: embedded islands and test islands."""
