"""The limits of the databases over all groups of a node, as the Redis port and the metrics show them."""

from collections import Counter
from collections.abc import Sequence

from quorate.node.server.config import Config
from quorate.node.store import COMMANDS, Command, KeyValueStore, keys_of, maxmemory, place_of


class EvictionView:
    """Reads the applied state of this node, which may be stale. Implements `MemoryLimits`."""

    def __init__(self, stores: Sequence[KeyValueStore], config: Config) -> None:
        self._stores = stores
        self._config = config

    @property
    def settings(self) -> dict[str, str]:
        """The replicated settings."""
        return self._stores[0].eviction.state.settings

    def refusal(self, db: int) -> str | None:
        """Return why a database cannot have a limit."""
        return self._config.eviction_refusal(db)

    def lacks_memory(self, command: Command) -> bool:
        """Return whether a valid command would be refused with OOM now."""
        if not self._stores[0].eviction.is_on:
            return False
        spec = COMMANDS[command.args[0]]
        keys = keys_of(spec, command.args)
        if not keys or self._config.keyspace_apart(command.db, keys[0]):
            return False
        return self._stores[place_of(keys[0], len(self._stores))].eviction.lacks_memory(spec, command.db, command.args)

    def counters(self) -> dict[str, int]:
        """Return the number of evicted keys, and size and limit of each database that has a limit."""
        counters: Counter[str] = Counter(evicted_keys=0, eviction_is_counting=0)
        for store in self._stores:
            counters["evicted_keys"] += store.eviction.state.evicted_count
            for db, usage in store.eviction.state.usages.items():
                if usage.policy == maxmemory.CACHE_POLICY:
                    counters["django_cache_used_bytes"] += usage.used_bytes
                    if limit := store.eviction.state.settings.get(maxmemory.CACHE_LIMIT):
                        counters["django_cache_limit_bytes"] += int(limit)
                else:
                    counters[f"used_db{db}"] += usage.used_bytes
                    counters[f"maxmemory_db{db}"] = int(maxmemory.setting_of(self.settings, "maxmemory", db))
                counters["eviction_is_counting"] |= usage.next_key is not None
        return dict(counters)
