"""IndexBuilder: builds and drops global indexes until the catalog matches the declaration, while clients write.

Each step is a transaction that compares the catalog and the cursor. So any node can continue, and two can run at once.
"""

from typing import Final

from quorate.base.common.range_indexes import Catalog, entry_of, entry_span
from quorate.node.server.ranges.gateway import Gateway
from quorate.protocols.transactions import CATALOG, RESERVED, STRING, Commit, Get, Keys, Scan

_CURSOR: Final = CATALOG + b" cursor"
STEP_ROW_COUNT: Final = 500


class IndexBuilder:
    """Works towards global indexes on exactly the given fields."""

    def __init__(self, gateway: Gateway, fields: list[str]) -> None:
        self._gateway = gateway
        self._fields = fields
        # All commits after this time use at least this version of the catalog.
        self._required_at = self._required_version = 0

    async def maybe_step(self) -> bool:
        """Try one step; return False if nothing is left to do. It may be repeated after any error."""
        gateway = self._gateway
        read = await gateway.get(Get([CATALOG, _CURSOR]))
        catalog, cursor = Catalog.from_stored(read.rows[0][2]), (read.rows[1][2] or STRING)[1:]
        if catalog.version > self._required_version:
            self._required_at, self._required_version = await gateway.require(catalog.version), catalog.version
            return True
        start, end = entry_span(catalog.dropping) if catalog.dropping else (b"", RESERVED)
        compared: list[bytes] = []
        writes: dict[bytes, bytes | None] = {}
        if (catalog.dropping or catalog.building in self._fields) and cursor < end:
            page = await gateway.scan(Scan(max(start, cursor), end, read.at, STEP_ROW_COUNT))
            writes[_CURSOR] = STRING + page.resume[0]
            for key, time, stored in page.rows:
                if catalog.dropping:
                    writes[key] = None
                # Newer values already have entries. So a hot key causes only one conflict.
                elif time <= self._required_at and (entry := entry_of(catalog.building, key, stored)):
                    compared.append(key)
                    writes[entry] = STRING + key
        elif following := self._after(catalog):
            writes = {CATALOG: following.to_stored(), _CURSOR: None}
        else:
            return False
        keys = Keys([*compared, CATALOG, _CURSOR])
        commit = Commit(gateway.new_id(), read.at, keys, writes, catalog_version=catalog.version)
        await gateway.commit(commit, is_cleanup=not compared)  # only new entries need space
        return True

    def _after(self, catalog: Catalog) -> Catalog | None:
        """Return the catalog that follows when the work on one has ended."""
        version, present = catalog.version + 1, [field for field in (*catalog.ready, catalog.building) if field]
        for field in reversed(present):  # an incomplete index is dropped first, so it never becomes ready
            if field not in self._fields:
                return Catalog(version, tuple(other for other in present if other != field), dropping=field)
        missing = next((field for field in self._fields if field not in present), "")
        return Catalog(version, tuple(present), missing) if missing or catalog.building or catalog.dropping else None
