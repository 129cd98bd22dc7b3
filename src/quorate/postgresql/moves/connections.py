"""Connection strings of libpq. A subscription stores one, and no program gets a password as an argument."""

import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final
from urllib.parse import unquote

from quorate.kernel.errors import UsageError
from quorate.postgresql.host_order import SILENCE_OPTIONS
from quorate.postgresql.imports.clients import Place

# Source: "Connection Strings", "Environment Variables" and "The Password File" in the manual of PostgreSQL.
_URL: Final = re.compile(
    r"(?s)postgres(?:ql)?://(?:(?P<user>[^:@/]*)(?::(?P<password>[^@/]*))?@)?"
    r"(?P<hosts>[^/?]*)(?:/(?P<dbname>[^?]*))?(?:\?(?P<query>.*))?"
)
_HOST: Final = re.compile(r"(?s)(?:\[(?P<address>[^]]*)\]|(?P<name>[^:]*))(?::(?P<port>.*))?")
_KEYWORD: Final = re.compile(r"(?s)\s*([a-z_]+)\s*=\s*(?:'((?:\\.|[^'\\])*)'|((?:\\.|\S)*))\s*")
_PASSWORD_LINE: Final = re.compile(":".join([r"((?:\\.|[^:\\])*)"] * 5))
_VARIABLES: Final = {
    "password": "PGPASSWORD",
    "hostaddr": "PGHOSTADDR",
    "sslmode": "PGSSLMODE",
    "sslrootcert": "PGSSLROOTCERT",
    "sslcert": "PGSSLCERT",
    "sslkey": "PGSSLKEY",
    "channel_binding": "PGCHANNELBINDING",
}
NOTICES_SILENCE: Final = {name: str(value) for name, value in SILENCE_OPTIONS.items()}


def parse_keywords(text: str) -> dict[str, str]:
    """Return the values of a list of key=value. Raise UsageError, which does not repeat the text."""
    found, offset = {}, 0
    while text[offset:].strip():
        if (match := _KEYWORD.match(text, offset)) is None:
            raise UsageError('the options of a connection must be a list such as "host=db port=5432"')
        found[match[1]] = _unescaped(match[3] if match[2] is None else match[2])
        offset = match.end()
    return found


def parse_connection(text: str) -> dict[str, str]:
    """Return the values of a URL or a list that `source_at` has accepted."""
    if (url := _URL.fullmatch(text)) is None:
        return parse_keywords(text)
    found = {key: unquote(url[key] or "") for key in ("user", "password", "dbname")}
    hosts = [match for part in url["hosts"].split(",") if (match := _HOST.fullmatch(part))]
    found["host"] = ",".join(unquote(host["address"] or host["name"]) for host in hosts)
    if any(host["port"] for host in hosts):
        found["port"] = ",".join(host["port"] or "" for host in hosts)
    for pair in filter(None, (url["query"] or "").split("&")):
        key, _, value = pair.partition("=")
        found[unquote(key)] = unquote(value)
    return {key: value for key, value in found.items() if value}


def completed(given: Mapping[str, str], used: Mapping[str, str]) -> dict[str, str]:
    """Return values that need nothing of this user's environment, so that a server can connect with them.

    Args:
        given: those of the command.
        used: the host, port, user and dbname of a connection that was made with them.
    """
    of_environment = {key: os.environ[name] for key, name in _VARIABLES.items() if os.environ.get(name)}
    found = {**NOTICES_SILENCE, **of_environment, **used, **given}
    found.pop("service", None)
    if "password" not in found and (password := _from_password_file(found.pop("passfile", ""), used)):
        found["password"] = password
    return found


def _from_password_file(path: str, used: Mapping[str, str]) -> str:
    try:
        lines = Path(path or os.environ.get("PGPASSFILE") or Path.home() / ".pgpass").read_text("utf-8").splitlines()
    except OSError, UnicodeError:
        return ""
    host = "localhost" if used["host"].startswith("/") else used["host"]
    wanted = (host, used["port"], used["dbname"], used["user"])
    for match in filter(None, map(_PASSWORD_LINE.match, lines)):
        *patterns, password = match.groups()
        if all(pattern == "*" or _unescaped(pattern) == value for pattern, value in zip(patterns, wanted, strict=True)):
            return _unescaped(password)
    return ""


def _unescaped(text: str) -> str:
    return re.sub(r"(?s)\\(.)", r"\1", text)


def keywords_text(values: Mapping[str, str]) -> str:
    """Return a list of key=value."""
    escaped = {key: re.sub(r"(['\\])", r"\\\1", value) for key, value in values.items()}
    return " ".join(f"{key}='{value}'" for key, value in escaped.items())


def place_of(title: str, values: Mapping[str, str]) -> Place:
    """Return a place whose password is in the environment. No other variable of libpq applies."""
    variables = {name: value for name, value in os.environ.items() if not name.startswith("PG")}
    variables |= {"PGPASSWORD": values.get("password", "")}
    return Place(title, keywords_text({key: value for key, value in values.items() if key != "password"}), variables)


def title_of(values: Mapping[str, str]) -> str:
    """Return a database with its hosts, for messages."""
    return f"{values['dbname']} at {','.join(address.removesuffix(':5432') for address in addresses_of(values))}"


def addresses_of(values: Mapping[str, str]) -> list[str]:
    """Return each host as HOST:PORT. One port applies to all."""
    hosts, ports = values["host"].split(","), values["port"].split(",")
    hosts = [f"[{host}]" if ":" in host else host for host in hosts]
    return [f"{host}:{ports[place % len(ports)] or 5432}" for place, host in enumerate(hosts)]
