"""Random fault schedules, each determined by a seed."""
