"""What a value of `search_path` means in a database whose only schema is `public`."""

import sqlite3
from functools import lru_cache
from typing import Final, NamedTuple

from quorate.sqlbase.syntax.reader import Reader, unsupported


class SearchPath(NamedTuple):
    """The schemas of a path that can exist, in their order."""

    schemas: tuple[str, ...]

    @property
    def hides_public(self) -> bool:
        """Whether the application's objects are found only with their schema."""
        return "public" not in self.schemas

    @property
    def begins_with_public(self) -> bool:
        """Whether new objects go there."""
        return self.schemas[:1] == ("public",)

    def refusal(self, what: str, advice: str = "begin the path with public") -> sqlite3.Error:
        """Return the error for something that has another meaning under this path."""
        return unsupported(f"{what} with the search_path '{', '.join(self.schemas)}'", advice)


USUAL_PATH: Final = SearchPath(("public",))


@lru_cache(64)
def read_path(text: str) -> SearchPath:
    """Read a valid setting."""
    reader = Reader(text)
    names = reader.listed(lambda: reader.take("$user") or reader.name()) if text.strip('" ') else []
    return SearchPath(tuple(one for one in dict.fromkeys(names) if one in ("public", "pg_catalog", "pg_temp")))
