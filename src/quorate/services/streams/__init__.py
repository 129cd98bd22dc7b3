"""Event streams: partitioned logs with consumer groups. See docs/services/streams.md."""
