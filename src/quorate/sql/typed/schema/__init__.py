"""Turns the definitions of PostgreSQL into those of SQLite, and reads them back."""
