"""The replicated state machine: in-memory databases over the last checkpoint, expiry, and client sessions."""
