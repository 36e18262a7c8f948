"""Analyzes the modules of an application that is deployed from source, without importing them."""
