"""Keeps an island at its target size, and places its citizens on nodes."""
