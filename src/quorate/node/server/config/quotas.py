"""The table [quotas] of a configuration."""

import msgspec

from quorate.node.store import maxmemory


class Quotas(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """[quotas]: [Limits on stored bytes](../operations/quotas.md), such as "2gb", the same on all nodes."""

    # The size of an SQL database: name → limit. The name "*" stands for each other database; the limit 0 for none.
    databases: dict[str, int | str] = {}
    # The objects of a bucket: name → limit.
    buckets: dict[str, int | str] = {}
    # All keys that a user may write: name → limit.
    users: dict[str, int | str] = {}

    def __post_init__(self) -> None:
        for table in self.__struct_fields__:
            self.in_bytes(table)

    def in_bytes(self, table: str) -> dict[str, int]:
        """Return the limits of a table. Raise ValueError if one is invalid."""
        limits = {}
        for name, size in getattr(self, table).items():
            if "*" in name and (table, name) != ("databases", "*"):
                raise ValueError(f'{table}: give whole names, or "*" for databases, got {name!r}')
            try:
                limits[name] = int(maxmemory.checked_setting("maxmemory", str(size), 0))
            except ValueError:
                raise ValueError(f'{table}.{name} must be bytes, or like "500mb" or "2gb", got {size!r}') from None
        return limits
