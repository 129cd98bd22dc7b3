"""Applications: what they declare, the processes that run them, and the store for their tests."""
