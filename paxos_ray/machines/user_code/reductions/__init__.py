"""Reductions for the kinds of values that pickle would reject or alter."""
