"""Local files that any SQLite can read: mirrors, and exports of databases whose schema needs our functions."""
