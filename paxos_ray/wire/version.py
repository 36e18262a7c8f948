"""The version of the package. The build reads it from here. The package's metadata is no source for
it, since Ray's `py_modules` ships code without metadata."""

__version__ = "0.6.0"
