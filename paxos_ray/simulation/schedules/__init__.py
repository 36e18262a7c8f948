"""Random schedules of faults, each determined by a seed."""
