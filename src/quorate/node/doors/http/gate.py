"""Logs in the clients of the HTTP port: with Basic (RFC 7617), or with the bearer token `user:password`."""

import binascii
import hmac
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from quorate.kernel.errors import Overloaded
from quorate.node.doors.access import Users
from quorate.node.doors.http.discovery import PATHS
from quorate.node.doors.http.request import CONSUL_PATH, HttpRequest, Refusal

# Probes, and the files of the console, which hold no data.
_PUBLIC: Final = (
    *("live", "health", "ready", "in-sync", "postgresql"),
    *("", "console.css", "console.js", "application.js", "postgresql.js", "runbook.md"),
)
_REGISTRY: Final = (b"quorate:service:", b"quorate:service;")


async def admit(
    request: HttpRequest, address: str, users: Users, http_password: str, closed: Sequence[str]
) -> HttpRequest | Refusal:
    """Return the request to answer, or why it is refused. `closed` are the parts that need a login."""
    part = "registry" if request.path.startswith((*PATHS, CONSUL_PATH)) else "status"
    scheme, _, token = request.authorization.partition(b" ")
    is_bearer = scheme.lower() == b"bearer"
    has_password = is_bearer and http_password and hmac.compare_digest(token, http_password.encode())
    if request.path.split("/")[1] in _PUBLIC or has_password:
        return request
    if not is_bearer:
        with suppress(binascii.Error):
            token = binascii.a2b_base64(token)
    head, colon, password = token.partition(b":")
    name = head.decode(errors="replace") if colon else ""
    if part not in closed and (part == "registry" or not (is_bearer or name in users.all)):
        return request  # any credentials are meant for a proxy
    try:
        user = users.current(await users.log_in(name, password, address)) if token else None
    except Overloaded as cause:
        return Refusal(503, str(cause))
    if user is None or user is users.current(users.anonymous()):
        is_for_proxy = part not in closed and not is_bearer
        return request if is_for_proxy else Refusal(401, "send a user and its password, or http_password")
    is_allowed = user.may_run("get") and user.may("R", *_REGISTRY) if part == "registry" else user.may_run("info")
    if part in closed and not is_allowed:
        users.deny(user, "command", f"http {part}", address)
        return Refusal(403, f"this user needs {'+get %R~quorate:service:*' if part == 'registry' else '+@monitor'}")
    return replace(request, authorization=b"", may_see_names=user.may_run("quorate.report"))
