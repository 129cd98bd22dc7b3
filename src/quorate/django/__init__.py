"""Backends for Django: this package for the database, `cache.QuorateCache` and `tasks.QuorateBackend`."""

__all__: list[str] = []
