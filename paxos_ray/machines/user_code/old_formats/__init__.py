"""Reads code that earlier releases stored without its source text."""
