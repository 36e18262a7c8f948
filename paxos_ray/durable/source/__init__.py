"""Deploys the files of an application, and imports them in hosts."""
