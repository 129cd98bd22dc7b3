"""Turns a URL of SQLAlchemy into the arguments of `quorate.sql.open`."""

from typing import Any, Final
from urllib.parse import quote, urlencode

from sqlalchemy import URL, exc, util

_CONNECTION_OPTIONS: Final[dict[str, Any]] = {
    "timeout": float,
    "detect_types": int,
    "cached_statements": int,
    "check_same_thread": util.asbool,
}


def arguments_of(url: URL) -> dict[str, Any]:
    """Return the keywords for `open`. `node` adds addresses, because SQLAlchemy accepts only one before the path."""
    query = {key: list(values) for key, values in url.normalized_query.items()}
    options: dict[str, Any] = {"check_same_thread": False}  # the pool lends a connection to one thread at a time
    for key, parse in _CONNECTION_OPTIONS.items():
        for text in query.pop(key, ()):
            try:
                options[key] = parse(text)
            except ValueError:
                raise exc.ArgumentError(f"{key} in the URL has the invalid value {text!r}") from None
    if url.host and not url.port:
        raise exc.ArgumentError(f"the URL needs the port of {url.host}: sqlite+quorate://{url.host}:6380/app")
    first = [f"[{url.host}]:{url.port}" if ":" in url.host else f"{url.host}:{url.port}"] if url.host else []
    addresses = ",".join([*first, *query.pop("node", ())])
    login = ""
    if url.username or url.password:
        login = f"{quote(url.username or 'default', safe='')}:{quote(url.password or '', safe='')}@"
    path = quote(url.database or "", safe="") + ("?" + urlencode(query, doseq=True) if query else "")
    return options | {"source": f"quorate://{login}{addresses}/{path}"}
