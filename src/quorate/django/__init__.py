"""Backends for Django: `db`, `cache.QuorateCache` and `tasks.QuorateBackend`. Settings name them by their paths."""

__all__: list[str] = []
