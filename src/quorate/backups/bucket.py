"""Objects in S3."""

import configparser
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from pathlib import Path
from typing import Any, Final

from quorate.kernel.errors import UsageError

# A call blocks the archiver. The client's default of three minutes would keep another node from taking over.
_RETRY_FOR: Final = timedelta(seconds=15)
_REJECTED: Final = re.compile(r"400 Bad Request|501 Not Implemented")
_LOGIN_KEYS: Final = ("aws_access_key_id", "aws_secret_access_key", "aws_session_token")


class InColdStorage(OSError):
    """An object must be thawed before it can be read."""


class Bucket:
    """The `Objects` below s3://bucket/prefix."""

    def __init__(self, url: str) -> None:
        try:
            from obstore import exceptions, store
        except ImportError as cause:
            raise UsageError("s3:// needs the package obstore: install Quorate with the extra 's3'") from cause
        self._url, self._errors = url, exceptions
        options: dict[str, Any] = {"retry_config": {"retry_timeout": _RETRY_FOR}, **_profile()}
        with self._translated():
            self._store = store.S3Store.from_url(url, **options)
            # Object Lock requires a checksum with each upload.
            self._uploader = store.S3Store.from_url(url, checksum_algorithm="SHA256", **options)

    @contextmanager
    def _translated(self) -> Iterator[None]:
        try:
            yield
        except self._errors.BaseError as cause:
            if "InvalidObjectState" in str(cause):
                raise InColdStorage("it is in cold storage, and must be thawed") from cause
            reason = " ".join(str(cause).partition("Debug source")[0].split())
            raise OSError(f"{self._url}: {reason}. Check the bucket and the AWS_* variables") from cause

    def create(self, name: str, data: bytes) -> bool:
        """See `Objects`."""
        with self._translated(), suppress(self._errors.AlreadyExistsError):
            try:
                self._uploader.put(name, data, mode="create")
            except self._errors.GenericError as cause:
                if not _REJECTED.search(str(cause)):
                    raise
                self._store.put(name, data, mode="create")  # some providers do not know the checksum
                self._uploader = self._store
            return True
        return False

    def read(self, name: str) -> bytes:
        """See `Objects`."""
        with self._translated():
            return bytes(self._store.get(name).bytes())

    def names(self, folder: str) -> list[str]:
        """See `Objects`."""
        with self._translated():
            return [one["path"].removeprefix(f"{folder}/") for one in self._store.list(folder).collect()]

    def delete(self, name: str) -> None:
        """See `Objects`."""
        with self._translated(), suppress(FileNotFoundError):
            self._store.delete(name)


def _profile() -> dict[str, str]:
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
