"""The package version, which the build reads from this file.

It cannot come from the package metadata, because Ray's `py_modules` ships code without metadata.
"""

__version__ = "0.19.0"
