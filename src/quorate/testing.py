"""A store for tests, whose time can be skipped. With pytest, use the fixtures `quorate_db` and `quorate_async_db`."""

from quorate.workers.skipping import SkippingDatabase, SyncSkippingDatabase
from quorate.workers.skipping import open_skipping as open  # noqa: A004  (like quorate.open)
from quorate.workers.skipping import open_skipping_sync as open_sync

__all__ = ["SkippingDatabase", "SyncSkippingDatabase", "open", "open_sync"]
