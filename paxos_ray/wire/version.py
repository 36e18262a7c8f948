"""The version of the package. The build reads it from here. It cannot come from the package's
metadata, since Ray's `py_modules` ships code without metadata."""

__version__ = "0.16.0"
