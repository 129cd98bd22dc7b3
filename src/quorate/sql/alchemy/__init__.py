"""SQLAlchemy on a database: `create_engine("postgresql+quorate://host:port/app")`, or `create_async_engine`."""

from quorate.sql.alchemy.old_tables import upgrade_tables

__all__ = ["upgrade_tables"]
