"""Durable job queues, and schedules on top of them."""
