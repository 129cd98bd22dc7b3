"""Gives statements the meaning that they have in PostgreSQL, from the types of their columns and parameters."""
