"""Turns a URL of SQLAlchemy into the arguments of `quorate.sql.open`."""

from typing import Any
from urllib.parse import quote, urlencode

from sqlalchemy import URL, exc

from quorate.api import connection_options
from quorate.kernel.errors import UsageError


def arguments_of(url: URL) -> dict[str, Any]:
    """Return the keywords for `open`. They repeat the options, because `connect_args` may replace the source."""
    if url.host and not url.port:
        raise exc.ArgumentError(f"the URL needs the port of {url.host}: {url.drivername}://{url.host}:6380/app")
    address = login = ""
    if url.host:
        address = f"[{url.host}]:{url.port}" if ":" in url.host else f"{url.host}:{url.port}"
    if url.username or url.password:
        login = f"{quote(url.username or 'default', safe='')}:{quote(url.password or '', safe='')}@"
    source = f"quorate://{login}{address}/{quote(url.database or '', safe='')}?{urlencode(url.query, doseq=True)}"
    try:
        # The pool lends a connection to one thread at a time.
        return {"check_same_thread": False, **connection_options(source), "source": source}
    except UsageError as cause:
        raise exc.ArgumentError(str(cause)) from None
