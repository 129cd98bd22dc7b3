"""What a gateway demands of its clients, as settings of Envoy's own filters: a login, and rates."""

import json
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from quorate.kernel import decode_text
from quorate.kernel.errors import UsageError

Filter = tuple[str, dict[str, Any]]
"""The type of an extension of Envoy, and its settings."""

USER_HEADER: Final = "x-user"
KEYS_CLUSTER: Final = "login_keys"
_BASIC: Final = "filters.http.basic_auth.v3.BasicAuth"
_JWT: Final = "filters.http.jwt_authn.v3.JwtAuthentication"
_PERIODS_S: Final = {"s": 1, "m": 60, "h": 3_600}
# Envoy forgets the least recently seen clients above this number.
_CLIENT_COUNT_MAX: Final = 100_000
_TOKEN_COUNT_MAX: Final = 1_000_000_000
_USER_LINE: Final = re.compile(r"[^:]+:\{SHA\}[A-Za-z0-9+/]{27}=")


@dataclass(frozen=True)
class Entrance:
    """The options of `quorate mesh gateway` with these names. Empty ones are off."""

    tls: tuple[str, str] | None = None
    users: str = ""
    jwks: str = ""
    issuer: str = ""
    audience: str = ""
    public: tuple[str, ...] = ()
    rate: str = ""
    user_rate: str = ""
    # Whether the configuration only names the files, which may be on another machine.
    only_print: bool = False

    def __post_init__(self) -> None:
        if self.users and self.jwks:
            raise UsageError("a gateway has one kind of login; give --users or --jwks, not both")
        if len({bool(self.jwks), bool(self.issuer), bool(self.audience)}) > 1:
            raise UsageError("--jwks, --issuer and --audience are needed together")
        if self.jwks.startswith("http://"):
            raise UsageError(f"--jwks must be a file or an https:// URL, got {self.jwks!r}")
        if (self.public or self.user_rate) and not self.has_login:
            raise UsageError("--public and --user-rate need a login; give --users or --jwks")
        for prefix in self.public:
            if not prefix.startswith("/") or not prefix.strip("/"):
                raise UsageError(f"--public must be a prefix of some paths, such as /static, got {prefix!r}")

    @property
    def has_login(self) -> bool:
        """Whether clients must log in."""
        return bool(self.users or self.jwks)

    @property
    def login_filter(self) -> str:
        """The name of the filter that public routes turn off."""
        return _BASIC if self.users else _JWT

    def check_files(self) -> None:
        """Raise UsageError for a file that Envoy would refuse with a less clear message."""
        lines = _read(self.users, "--users").splitlines() if self.users else []
        for number, line in enumerate(lines, 1):
            if line and line[0] != "#" and not _USER_LINE.fullmatch(line):
                raise UsageError(f"line {number} of {self.users} must be like name:{{SHA}}…, as `htpasswd -s` writes")
        if self.jwks and not self.jwks.startswith("https://"):
            try:
                json.loads(_read(self.jwks, "--jwks"))["keys"]
            except (ValueError, LookupError, TypeError) as cause:
                raise UsageError(f'{self.jwks} must be a JSON Web Key Set, like {{"keys": […]}}') from cause
        for path in self.tls or ():
            _read(path, "--tls")

    def filters(self) -> list[Filter]:
        """Return the filters in their order. The rate by address comes first, so it also limits failed logins."""
        found: list[Filter] = []
        if self.rate:
            found.append(_rate_limit("--rate", self.rate, "remote_address", {"remote_address": {}}))
        if self.has_login:
            # Also on public routes, so that a service can trust the header.
            removal = {"mutations": {"request_mutations": [{"remove": USER_HEADER}]}}
            found += [("filters.http.header_mutation.v3.HeaderMutation", removal), self._login()]
        if self.user_rate:
            action = {"request_headers": {"header_name": USER_HEADER, "descriptor_key": "user"}}
            found.append(_rate_limit("--user-rate", self.user_rate, "user", action))
        return found

    def _source(self, path: str, option: str) -> dict[str, str]:
        """Return a file as a setting. Envoy itself would take a byte order mark or a CR for a part of the text."""
        return {"filename": path} if self.only_print else {"inline_string": _read(path, option)}

    def _login(self) -> Filter:
        if self.users:
            return _BASIC, {"users": self._source(self.users, "--users"), "forward_username_header": USER_HEADER}
        remote = {"http_uri": {"uri": self.jwks, "cluster": KEYS_CLUSTER, "timeout": "5s"}, "async_fetch": {}}
        is_remote = self.jwks.startswith("https://")
        keys = {"remote_jwks": remote} if is_remote else {"local_jwks": self._source(self.jwks, "--jwks")}
        provider = {
            "issuer": self.issuer,
            "audiences": [self.audience],
            "require_expiration": True,
            "forward": True,
            "claim_to_headers": [{"header_name": USER_HEADER, "claim_name": "sub"}],
            **keys,
        }
        rules = [{"match": {"prefix": "/"}, "requires": {"provider_name": "login"}}]
        return _JWT, {"providers": {"login": provider}, "rules": rules}


def _read(path: str, option: str) -> str:
    try:
        return decode_text(Path(path).read_bytes(), path)
    except OSError as cause:
        raise UsageError(f"{option}: {path} cannot be read ({cause.strerror})") from cause


def _rate_limit(option: str, rate: str, key: str, action: dict[str, Any]) -> Filter:
    """Return a filter with one token bucket for each value of a key."""
    if not (match := re.fullmatch(r"([1-9][0-9]{0,7})/([smh])", rate)):
        raise UsageError(f"{option} must be like 100/s, 600/m or 1000/h, got {rate!r}")
    count, period_s = int(match[1]), _PERIODS_S[match[2]]

    def bucket(size: int) -> dict[str, object]:
        return {"max_tokens": size, "tokens_per_fill": size, "fill_interval": f"{period_s}s"}

    always = {"default_value": {"numerator": 100}}
    retry_after = {"header": {"key": "retry-after", "value": str(-(-period_s // count))}}
    return "filters.http.local_ratelimit.v3.LocalRateLimit", {
        "stat_prefix": key,
        "filter_enabled": always,
        "filter_enforced": always,
        "rate_limits": [{"actions": [action]}],
        "descriptors": [{"entries": [{"key": key}], "token_bucket": bucket(count)}],
        "max_dynamic_descriptors": _CLIENT_COUNT_MAX,
        # For requests without the key: those of public routes have no user.
        "token_bucket": bucket(_TOKEN_COUNT_MAX),
        "always_consume_default_token_bucket": False,
        "response_headers_to_add": [retry_after],
        "rate_limited_as_resource_exhausted": True,
    }
