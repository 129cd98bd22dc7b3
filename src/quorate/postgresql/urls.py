"""The URLs with which applications reach the ports of a cluster."""

from collections.abc import Mapping, Sequence
from typing import Final
from urllib.parse import quote, urlencode

from quorate.base.env import parse_address

_DEFAULT_PORT: Final = 5432


def hosts_of_url(ports: Sequence[str]) -> str:
    """Return the hosts of a URL, given each as HOST:PORT. Most parsers of URLs accept a list only without ports."""
    if all(text.endswith(f":{_DEFAULT_PORT}") for text in ports):
        return ",".join(text.rpartition(":")[0] for text in ports)
    return ",".join(ports)


def plain_url(login: str, ports: Sequence[str], database: str, tls: Mapping[str, str]) -> str:
    """Return a URL that asyncpg accepts too. It sends parameters that it does not know to the server, which refuses."""
    return f"postgresql://{login}@{hosts_of_url(ports)}/{database}?{_query(list(tls.items()))}".removesuffix("?")


def libpq_url(login: str, ports: Sequence[str], database: str, options: Mapping[str, object]) -> str:
    """Return a URL for libpq. Other ports than the default are a parameter, so that `urlsplit` can read it."""
    hosts = ",".join(text.rpartition(":")[0] for text in ports)
    numbers = [parse_address(text, "node").port for text in ports]
    parameters = list(options.items())
    if len(set(numbers)) > 1:
        parameters.insert(0, ("port", ",".join(map(str, numbers))))
    elif numbers[0] != _DEFAULT_PORT:
        parameters.insert(0, ("port", numbers[0]))
    return f"postgresql://{login}@{hosts}/{database}?{_query(parameters)}"


def sqlalchemy_url(login: str, ports: Sequence[str], database: str, options: Mapping[str, object]) -> str:
    """Return a URL for SQLAlchemy, which has a form of its own for several hosts."""
    if len(ports) == 1:
        return f"postgresql+psycopg://{login}@{ports[0]}/{database}?{_query(list(options.items()))}"
    parameters = [*(("host", text) for text in ports), *options.items()]
    return f"postgresql+psycopg://{login}@/{database}?{_query(parameters)}"


def _query(parameters: Sequence[tuple[str, object]]) -> str:
    return urlencode(parameters, safe=":/,", quote_via=quote)
