"""The coordinator's background tasks, which no write waits for."""
