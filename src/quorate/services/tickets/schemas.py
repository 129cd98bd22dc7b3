"""The tables in one schema of a database, and a question to all schemas that have them."""

from collections.abc import Sequence
from typing import Any, Final

from quorate.services.tickets import statements
from quorate.services.tickets.sources import Rows, SourceLink

_UNION_COUNT_MAX: Final = 100


class SchemaLink:
    """Runs statements on the tables in one schema. Tables that have moved into Quorate have the empty one."""

    def __init__(self, link: SourceLink, schema: str) -> None:
        self.schema = schema
        self._link = link

    async def fetch(self, statement: str, *parameters: object) -> Rows:
        """See `SourceLink`."""
        return await self._link.fetch(statement, *parameters, schema=self.schema)


async def other_schemas(link: SourceLink, own: str | None) -> list[str]:
    """Return the schemas in PostgreSQL whose tables the role may read, apart from one."""
    return [schema for (schema,) in await link.fetch(statements.LIST_SCHEMAS) if schema != own]


async def ask_schemas(
    link: SourceLink, schemas: Sequence[str], query: str, *parameters: object
) -> dict[str, Sequence[Any]]:
    """Return the row of a query in each schema in which it has one. A hundred schemas share a statement."""
    found: dict[str, Sequence[Any]] = {}
    for start in range(0, len(schemas), _UNION_COUNT_MAX):
        page = schemas[start : start + _UNION_COUNT_MAX]
        parts = [
            f"SELECT {index}, * FROM ({statements.qualify(query, schema)}) AS found"
            for index, schema in enumerate(page)
        ]
        for index, *row in await link.fetch(" UNION ALL ".join(parts), *parameters * len(page)):
            found[page[index]] = row
    return found
