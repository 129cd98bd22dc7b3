"""Splits our URLs. `urlsplit` does not do: some builds of Python refuse a list of hosts with an IPv6 address."""

from typing import Final, NamedTuple
from urllib.parse import unquote

SCHEME: Final = "quorate://"


class UrlParts(NamedTuple):
    """The parts of "quorate://login@addresses/name?query", as they are written. Each may be empty."""

    login: str
    addresses: str
    name: str
    query: str

    @property
    def credentials(self) -> dict[str, str]:
        """The `user` and the `password` of the login, if it has them."""
        user, _, password = self.login.partition(":")
        return {word: unquote(text) for word, text in (("user", user), ("password", password)) if text}

    def to_url(self) -> str:
        """Return the URL."""
        login = f"{self.login}@" if self.login else ""
        name = f"/{self.name}" if self.name or self.query else ""
        query = f"?{self.query}" if self.query else ""
        return f"{SCHEME}{login}{self.addresses}{name}{query}"


def split_url(url: str, *, has_name: bool = True) -> UrlParts:
    """Return the parts of a URL, without checking them.

    Args:
        url: With or without the scheme.
        has_name: False for the URL of a cluster, which ends after the addresses. Its password may contain "/" and "?".
    """
    authority, name, query = url.removeprefix(SCHEME), "", ""
    if has_name:
        place, _, query = authority.partition("?")
        authority, _, name = place.partition("/")
    login, _, addresses = authority.rpartition("@")
    return UrlParts(login, addresses, name, query)
