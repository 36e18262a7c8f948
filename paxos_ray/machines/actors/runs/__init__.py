"""The parts of the store for the runs of workflows: records, steps, families and values."""
