"""Where the shop keeps its rows."""

import enum


class Rows(enum.Enum):
    """Each value is the option of `quorate demo` that chooses it."""

    EMBEDDED = ""
    PRIVATE_POSTGRESQL = "--postgresql"
    CLUSTER_POSTGRESQL = "--run-postgresql"

    @property
    def place(self) -> str:
        """The place, in words."""
        return {
            Rows.EMBEDDED: "Quorate's embedded tables",
            Rows.PRIVATE_POSTGRESQL: "a private PostgreSQL",
            Rows.CLUSTER_POSTGRESQL: "the PostgreSQL that the nodes run",
        }[self]
