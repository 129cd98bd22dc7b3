"""Tickets and receipts for a project whose rows are in PostgreSQL; see `services/tickets`."""
