"""Writes docs/reference/configuration.md from the fields of the configuration and the comments above them.

python tools/configuration_page.py          writes the page
"""

import inspect
import json
import textwrap
from pathlib import Path
from typing import Any, Literal, get_args, get_origin

import msgspec

from quorate.node.server import RELOADABLE, Config
from quorate.node.server.config import eviction, keyspaces
from quorate.node.server.config import schema as config

PAGE = Path(__file__).parents[1] / "docs" / "reference/configuration.md"

HEAD = """# Configuration

<!-- Written by tools/configuration_page.py from the fields themselves: change them there. -->

One node is described by one TOML file: `quorate serve --config node.toml`. Keys marked *Reloadable* change
[without a restart](../operations/upgrades.md#change-settings).

```toml
node = 1
data = "/var/lib/quorate"
cluster = "orders"
password = "${file:password}"

[tls]
certificate = "${dir}/node-1.pem"
key = "${dir}/node-1.key"
authority = "${dir}/ca.pem"

[listen]
peer = "10.0.0.1:7100"
redis = "10.0.0.1:6380"
http = "127.0.0.1:7180"

[peers]
1 = "10.0.0.1:7100"
2 = "10.0.0.2:7100"
3 = "10.0.0.3:7100"

[redis]
1 = "10.0.0.1:6380"
2 = "10.0.0.2:6380"
3 = "10.0.0.3:6380"
```

`quorate init` [writes such files](../operations/deployment.md#create-a-cluster), with TLS and passwords.
Strings may contain
references, also where a number is expected: `node = "${env:NODE}"`. A missing or empty value is an error.

`${env:NAME}` is an environment variable, `${dir}` the directory of the configuration, and `${file:PATH}` the content
of a file without surrounding white space. A relative `PATH` starts at `${dir}`.

See also [Files and paths](../operations/files.md).
"""

TABLES: tuple[type, ...] = (
    config.Listen,
    config.TLS,
    config.Access,
    config.Signing,
    config.Log,
    config.Limits,
    config.Timing,
    config.Storage,
    config.Tracing,
    config.Backups,
    config.Alerts,
    config.Quotas,
    config.Postgresql,
    eviction.Eviction,
    eviction.DatabaseEviction,
    keyspaces.Keyspace,
    keyspaces.Placement,
    keyspaces.Replication,
    keyspaces.Index,
    keyspaces.Site,
)

SHOWN_BELOW = (
    "listen",
    "tls",
    "access",
    "signing",
    "log",
    "limits",
    "timing",
    "storage",
    "tracing",
    "eviction",
    "backups",
    "alerts",
    "quotas",
    "postgresql",
    "keyspaces",
    "nodes",
)

# The keys of a keyspace that have a section of their own.
KEYSPACE_TABLES = ("placement", "replication", "indexes")


def comments_of(kind: type) -> dict[str, str]:
    """Return field → the comment above it; one comment may stand above several fields and belongs to the first."""
    found: dict[str, str] = {}
    words: list[str] = []
    for line in textwrap.dedent(inspect.getsource(kind)).splitlines():
        text = line.strip()
        if text.startswith("# "):
            words.append(text[2:])
            continue
        name, colon, _ = text.partition(":")
        if colon and name.isidentifier() and line.startswith("    ") and not line.startswith("     "):
            found[name] = " ".join(words)
        words = []
    return found


def shown(value: Any) -> str:
    """Return a default as TOML has it, with sizes as a person reads them."""
    match value:
        case bool():
            return f"`{str(value).lower()}`"
        case int() if value >= 1 << 20 and value % (1 << 20) == 0:
            return f"`{value}` ({value >> 20} MiB)"
        case str():
            return f'`"{value}"`'
        case dict():
            return "`{}`"
        case tuple():
            return f"`{json.dumps(value)}`"
        case None:
            return "none"
        case _:
            return f"`{value}`"


def words_of(hint: Any) -> str:
    """Return a type of several parts in the words of TOML."""
    parts = [part for part in get_args(hint) if part is not type(None)]
    if word := {dict: "table", tuple: "list", Literal: "str"}.get(get_origin(hint)):
        return word
    return " or ".join(part.__name__ if isinstance(part, type) else "table" for part in parts)


def table_of(kind: type, *, skipped: tuple[str, ...] = ()) -> list[str]:
    """Return the rows of one table."""
    comments = comments_of(kind)
    rows = ["| key | default | meaning |", "|---|---|---|"]
    for field in msgspec.structs.fields(kind):
        if field.name in skipped:
            continue
        default = (
            "required" if field.required else shown(field.default if field.default is not msgspec.NODEFAULT else {})
        )
        name = field.type.__name__ if isinstance(field.type, type) else words_of(field.type)
        meaning = comments[field.name].replace("|", "\\|")
        if f"{kind.__name__.lower()}.{field.name}".removeprefix("config.") in RELOADABLE:
            meaning += " *Reloadable.*"
        if " or " in name or not default.startswith("`"):  # otherwise the default shows the type
            default += f" ({name})"
        rows.append(f"| `{field.name}` | {default} | {meaning} |")
    return rows


def page() -> str:
    """Return the page."""
    parts = [HEAD, "## The node\n", *table_of(Config, skipped=SHOWN_BELOW)]
    for kind in TABLES:
        head, _, rest = (kind.__doc__ or "").partition(": ")
        rows = table_of(kind, skipped=KEYSPACE_TABLES if kind is keyspaces.Keyspace else ())
        parts += [f"\n## {head}\n", rest[:1].upper() + rest[1:] + "\n", *rows]
    return "\n".join(parts) + "\n"


if __name__ == "__main__":
    PAGE.write_text(page(), encoding="utf-8")
