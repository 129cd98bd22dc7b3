"""What clients and nodes both know: commands as values, replies, limits, layouts of keys, and messages."""

__all__: list[str] = []
"""Each module is imported by its own name."""
