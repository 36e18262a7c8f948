"""The named limits on the attempts at steps: their permits and their queues."""
