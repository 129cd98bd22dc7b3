"""The table [eviction] of a configuration."""

import msgspec

from quorate.node.server.config.keyspaces import DATABASE_COUNT
from quorate.node.store import maxmemory


class DatabaseEviction(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """[eviction.databases.NUMBER]: the settings of one database; a missing key has the value from [eviction]."""

    # The limit of this database; 0: none.
    maxmemory: int | str = ""
    # Its policy.
    maxmemory_policy: str = ""


class Eviction(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """[eviction]: [Limits on the size of databases](../keys/eviction.md), the same on all nodes."""

    # The limit of each database, in bytes or with a unit, such as "2gb". Default: none, or what CONFIG SET has set.
    maxmemory: int | str = ""
    # What happens above the limit: a policy of Redis, such as "allkeys-lru". Default: "noeviction".
    maxmemory_policy: str = ""
    # The limit of Django's caches while database 0 has no `maxmemory`; 0: none. Default: 1 GiB, or twice their size
    # when the cluster first counts them.
    maxmemory_cache: int | str = ""
    # Settings for single databases: number → table.
    databases: dict[int, DatabaseEviction] = {}

    def __post_init__(self) -> None:
        _ = self.settings

    @property
    def settings(self) -> dict[str, str]:
        """The keys that are set, with the names and values of CONFIG GET. Raise ValueError if one is invalid."""
        found = {}
        tables: dict[int | None, Eviction | DatabaseEviction] = {None: self}
        for db, table in (tables | dict(self.databases)).items():
            if db is not None and not 0 <= db < DATABASE_COUNT:
                raise ValueError(f"databases.{db}: the number must be from 0 to {DATABASE_COUNT - 1}")
            place, suffix = ("", "") if db is None else (f"databases.{db}.", f"-db{db}")
            for key in ("maxmemory", "maxmemory_policy", "maxmemory_cache"):
                name, text = key.replace("_", "-") + suffix, str(getattr(table, key, ""))
                try:
                    if text:
                        found[name] = maxmemory.checked_setting(name, text, DATABASE_COUNT)
                except ValueError as cause:
                    raise ValueError(f"{place}{key}: {cause}; got {text!r}") from None
        return found
