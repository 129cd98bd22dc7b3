"""A shop whose database, cache, sessions and tasks are in one cluster."""
