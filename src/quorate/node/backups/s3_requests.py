"""Sends requests to S3, and repeats them until they succeed or nothing has made progress for a long time.

No request has a limit on its duration, so a slow link is no failure. A request is repeated when the provider asks for
that, when its connection breaks, and when no byte of its answer arrives for some time. That time doubles with each
attempt, because some providers need long for a listing or a deletion.
"""

import configparser
import os
import re
import time
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path
from typing import Any, Final, TypeVar

from quorate.kernel.errors import UsageError
from quorate.node.backups.s3_errors import S3Error

T = TypeVar("T")

STALL_S: Final = 10.0
_STALL_S_MAX: Final = 80.0
# A bucket that has never answered probably has a wrong address, which the user should learn soon.
_FIRST_PATIENCE_S: Final = 15.0
_FIRST_DELAY_S: Final = 0.05
_DELAY_S_MAX: Final = 5.0
# It includes the lookup of the name. The client's default is five seconds, which a dead first name server uses up.
_CONNECT_TIMEOUT: Final = "15s"
_LOGIN_KEYS: Final = ("aws_access_key_id", "aws_secret_access_key", "aws_session_token")


class InColdStorage(OSError):
    """An object must be thawed before it can be read."""


class RequestFailed(OSError):
    """S3 has refused a request, or has not answered it."""

    def __init__(self, url: str, error: S3Error, advice: str = "") -> None:
        super().__init__(f"{url}: {error.text}. {advice or error.advice}")
        self.error = error


class Requests:
    """The clients for s3://bucket/prefix. Several threads may use them.

    Args:
        url: The bucket and the prefix.
        patience_s: For how long a request is repeated without progress, once the bucket has answered.
    """

    def __init__(self, url: str, patience_s: float) -> None:
        try:
            from obstore import exceptions, store
        except ImportError as cause:
            raise UsageError("s3:// needs the package obstore: install Quorate with the extra 's3'") from cause
        self.url = url
        self._patience_s, self._has_answered = patience_s, False
        self._error_class, self._client_class = exceptions.BaseError, store.S3Store
        self._clients: dict[tuple[object, ...], Any] = {}
        try:
            self._place = store.S3Store.from_url(url, **_profile())
        except exceptions.BaseError as cause:
            raise RequestFailed(url, S3Error.parse(cause)) from cause
        self._connect_timeout = os.environ.get("AWS_CONNECT_TIMEOUT", _CONNECT_TIMEOUT)
        # The client counts the time for a connection as a part of the wait for the first byte.
        wanted = re.match(r"(\d+) *(s|m(?!s|illi))", os.environ.get("AWS_CONNECT_TIMEOUT", ""))
        self._stall_s = STALL_S + (int(wanted[1]) * {"s": 1, "m": 60}[wanted[2]] if wanted else 0)

    def _client(self, stall_s: float, settings: dict[str, Any]) -> Any:
        if (key := (stall_s, *settings.items())) not in self._clients:
            # `client_options` would replace those that the variables give, and `from_url` takes no other form.
            options: dict[str, Any] = {
                "config": {**self._place.config, **settings},
                "prefix": self._place.prefix,
                "retry_config": {"max_retries": 0},
                "connect_timeout": self._connect_timeout,
                "read_timeout": timedelta(seconds=stall_s),
                "timeout": os.environ.get("AWS_TIMEOUT", "1day"),
            }
            self._clients[key] = self._client_class(**options)
        return self._clients[key]

    def send(
        self,
        request: Callable[[Any], T],
        *,
        progress: Callable[[], int] = int,
        stall_s: float = 0,
        **settings: Any,
    ) -> T:
        """Return the result of a request. Raise FileNotFoundError, InColdStorage or RequestFailed.

        Args:
            request: Makes one attempt with a client of obstore.
            progress: Returns how much the attempts have achieved. The patience begins again when that grows.
            stall_s: How long the first attempt waits for a byte, if not the usual time.
            **settings: For the client.
        """
        stall_s = stall_s or self._stall_s
        since_s, delay_s, done = time.monotonic(), _FIRST_DELAY_S, progress()
        while True:
            try:
                result = request(self._client(stall_s, settings))
            except (self._error_class, FileNotFoundError) as cause:
                error = self._temporary_error(cause)
                if progress() > done:
                    since_s, delay_s, done = time.monotonic(), _FIRST_DELAY_S, progress()
                patience_s = self._patience_s if self._has_answered else min(self._patience_s, _FIRST_PATIENCE_S)
                if time.monotonic() + delay_s > since_s + patience_s:
                    raise RequestFailed(self.url, error) from cause
            else:
                self._has_answered = True
                return result
            if error.is_timeout and stall_s < _STALL_S_MAX:
                stall_s *= 2
            time.sleep(delay_s)
            delay_s = min(2 * delay_s, _DELAY_S_MAX)

    def _temporary_error(self, cause: Exception) -> S3Error:
        """Raise all others."""
        error = S3Error.parse(cause)
        if isinstance(cause, FileNotFoundError) and error.code != "NoSuchBucket":
            raise cause
        if error.code == "InvalidObjectState":
            raise InColdStorage("it is in cold storage, and must be thawed") from cause
        if not error.is_temporary:
            raise RequestFailed(self.url, error) from cause
        return error


def _profile() -> dict[str, Any]:
    """Return the keys and the region of AWS_PROFILE, where no variable gives them. The client reads no such files."""
    name = os.environ.get("AWS_PROFILE")
    if not name or "AWS_ACCESS_KEY_ID" in os.environ:
        return {}
    files = configparser.RawConfigParser(strict=False)
    for variable, usual in (("AWS_CONFIG_FILE", "config"), ("AWS_SHARED_CREDENTIALS_FILE", "credentials")):
        path = Path(os.environ.get(variable, f"~/.aws/{usual}")).expanduser()
        try:
            files.read(path, encoding="utf-8")
        except configparser.Error, UnicodeError:
            raise UsageError(f"{path} is not a valid file of profiles") from None  # the cause may quote a secret
    settings: dict[str, str] = {}
    for section in filter(files.has_section, (f"profile {name}", name)):
        settings.update(files[section])
    found: dict[str, str] = {key: settings[key] for key in _LOGIN_KEYS if key in settings}
    if "region" in settings and not os.environ.keys() & {"AWS_REGION", "AWS_DEFAULT_REGION"}:
        found["aws_region"] = settings["region"]
    return found
