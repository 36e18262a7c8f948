"""The threads and event loops that drive a `Host`, and run the users' methods and steps."""
