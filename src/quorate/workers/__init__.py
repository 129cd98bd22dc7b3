"""Applications: what they declare, the processes that run them, and the store for their tests."""

__all__: list[str] = []
"""Each module is imported by its own name."""
