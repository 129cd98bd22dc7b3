"""The synchronous API for scripts: the same methods, run on an event loop in another thread."""
