"""Objects in S3."""

import configparser
import logging
import os
import time
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from enum import Enum, auto
from pathlib import Path
from typing import Any, Final, TypeVar

from quorate.kernel.errors import UsageError
from quorate.node.backups.s3_errors import S3Error

T = TypeVar("T")

log = logging.getLogger("quorate.backups")

# A call blocks the archiver. The client's default of three minutes would keep another node from taking over.
_RETRY_FOR: Final = timedelta(seconds=15)
_FIRST_DELAY_S: Final = 0.05
# It includes the lookup of the name. The client's default is five seconds, which a dead first name server uses up.
_CONNECT_TIMEOUT: Final = "15s"
_LOGIN_KEYS: Final = ("aws_access_key_id", "aws_secret_access_key", "aws_session_token")


class InColdStorage(OSError):
    """An object must be thawed before it can be read."""


class _Checksums(Enum):
    """What the provider has done with the checksums of uploads, which Object Lock requires."""

    UNTRIED = auto()
    ACCEPTED = auto()
    REFUSED = auto()


class _RequestFailed(OSError):
    def __init__(self, url: str, error: S3Error) -> None:
        super().__init__(f"{url}: {error.advice}")
        self.error = error


class Bucket:
    """The `Objects` below s3://bucket/prefix."""

    def __init__(self, url: str) -> None:
        try:
            from obstore import exceptions, store
        except ImportError as cause:
            raise UsageError("s3:// needs the package obstore: install Quorate with the extra 's3'") from cause
        self._url, self._errors = url, exceptions
        self._checksums = _Checksums.UNTRIED
        place = self._request(lambda: store.S3Store.from_url(url, **_profile()))
        # `client_options` would replace those that the variables give, and `from_url` takes no other form.
        options: dict[str, Any] = {
            "config": place.config,
            "prefix": place.prefix,
            "retry_config": {"retry_timeout": _RETRY_FOR},
            "connect_timeout": os.environ.get("AWS_CONNECT_TIMEOUT", _CONNECT_TIMEOUT),
        }
        self._store = self._request(lambda: store.S3Store(**options))
        self._checking_store = self._request(lambda: store.S3Store(checksum_algorithm="SHA256", **options))

    def _request(self, send: Callable[[], T]) -> T:
        """Return the result of a request. Repeat it while S3 asks for that, and raise other errors as OSError."""
        deadline_s, delay_s = time.monotonic() + _RETRY_FOR.total_seconds(), _FIRST_DELAY_S
        while True:
            try:
                return send()
            except (self._errors.BaseError, FileNotFoundError) as cause:
                error = S3Error.parse(cause)
                if isinstance(cause, FileNotFoundError) and error.code != "NoSuchBucket":
                    raise
                if error.code == "InvalidObjectState":
                    raise InColdStorage("it is in cold storage, and must be thawed") from cause
                if not error.is_temporary or time.monotonic() + delay_s > deadline_s:
                    raise _RequestFailed(self._url, error) from cause
            time.sleep(delay_s)
            delay_s *= 2

    def create(self, name: str, data: bytes) -> bool:
        """See `Objects`."""
        if self._checksums is _Checksums.REFUSED:
            return self._upload(self._store, name, data)
        # One refusal may be an accident. And a provider that has accepted a checksum refuses for another reason.
        for _ in range(2):
            try:
                is_new = self._upload(self._checking_store, name, data)
            except _RequestFailed as failure:
                if self._checksums is _Checksums.ACCEPTED or not failure.error.may_refuse_checksum:
                    raise
            else:
                if is_new:  # otherwise the provider may not have looked at the checksum
                    self._checksums = _Checksums.ACCEPTED
                return is_new
        is_new = self._upload(self._store, name, data)
        self._checksums = _Checksums.REFUSED
        log.info("%s refuses uploads with a checksum, so they are sent without one", self._url)
        return is_new

    def _upload(self, store: Any, name: str, data: bytes) -> bool:
        try:
            self._request(lambda: store.put(name, data, mode="create"))
        except _RequestFailed as failure:
            # Some providers report an existing object with 409, which S3 itself uses for other conflicts.
            if failure.error.status in (304, 412) or (failure.error.status == 409 and self._exists(name)):
                return False
            raise
        return True

    def _exists(self, name: str) -> bool:
        with suppress(FileNotFoundError):
            self._request(lambda: self._store.head(name))
            return True
        return False

    def read(self, name: str) -> bytes:
        """See `Objects`."""
        return self._request(lambda: bytes(self._store.get(name).bytes()))

    def names(self, folder: str) -> list[str]:
        """See `Objects`."""
        found = self._request(lambda: self._store.list(folder).collect())
        return [one["path"].removeprefix(f"{folder}/") for one in found]

    def delete(self, name: str) -> None:
        """See `Objects`."""
        with suppress(FileNotFoundError):
            self._request(lambda: self._store.delete(name))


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
        except (configparser.Error, UnicodeError):
            raise UsageError(f"{path} is not a valid file of profiles") from None  # the cause may quote a secret
    settings: dict[str, str] = {}
    for section in filter(files.has_section, (f"profile {name}", name)):
        settings.update(files[section])
    found: dict[str, str] = {key: settings[key] for key in _LOGIN_KEYS if key in settings}
    if "region" in settings and not os.environ.keys() & {"AWS_REGION", "AWS_DEFAULT_REGION"}:
        found["aws_region"] = settings["region"]
    return found
