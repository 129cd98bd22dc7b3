"""The database backend: Django's backend for SQLite, on a database in the cluster."""
