"""The limits on runs and on the attempts at steps: their bounds, permits and queue."""
