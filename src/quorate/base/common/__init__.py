"""What clients and nodes both know: commands as values, replies, limits, layouts of keys, and messages."""
