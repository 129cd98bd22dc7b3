"""The log of the first release (commit cf03c0e), with the meaning that it had then. See docs/older/README.md."""
