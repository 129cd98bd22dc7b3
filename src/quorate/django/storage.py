"""The storage backend for uploaded files. They are objects in the bucket with the name of the location."""

import contextlib
import errno
import functools
import math
import os
import posixpath
import secrets
import time
from datetime import datetime, timedelta
from pathlib import PurePosixPath
from typing import Any, Final, TypeAlias

from django.conf import settings
from django.core.exceptions import SuspiciousFileOperation
from django.core.files.storage import Storage
from django.utils import timezone
from django.utils.deconstruct import deconstructible
from django.utils.encoding import filepath_to_uri

from quorate.api import SyncBucket
from quorate.django.locations import locate_service
from quorate.django.stored_files import StoredFile
from quorate.kernel import parse_span
from quorate.services import objects
from quorate.sql import shared_client

_Name: TypeAlias = str | os.PathLike[str]
_Span: TypeAlias = float | str | timedelta
# A process notices after this time that the signing key was deleted.
_KEY_S: Final = 10


@deconstructible(path="quorate.django.storage.QuorateStorage")
class QuorateStorage(Storage):
    """Files that all processes of a site share.

    Args:
        location: A URL such as "quorate://host:port/bucket". By default that of the database.
        base_url: What `url` puts in front of a name. By default MEDIA_URL. `quorate.django.urls` serves it.
        allow_overwrite: Whether a file replaces one with the same name, instead of getting another name.
        private: Whether files are served only at signed URLs. They are kept apart from the bucket's other files.
        expires: How long a signed URL works.
    """

    def __init__(
        self,
        location: str = "",
        base_url: str | None = None,
        *,
        allow_overwrite: bool = False,
        private: bool = False,
        expires: _Span = "1h",
    ) -> None:
        self._location = location
        self._base_url = base_url
        self._allow_overwrite = allow_overwrite
        self._root = objects.downloads.PRIVATE_FOLDER if private else ""
        self._expires_s = parse_span(expires, "expires")

    # For a storage that an earlier release has pickled.
    _root = ""

    @property
    def bucket(self) -> SyncBucket:
        """The bucket. It is not kept, because the test runner changes the location."""
        location = locate_service(self._location)
        return location.client.objects(location.name)

    @property
    def _url_prefix(self) -> str:
        return str(settings.MEDIA_URL if self._base_url is None else self._base_url).removesuffix("/") + "/"

    def _object_name(self, name: _Name) -> str:
        """Return the object of a file. Earlier releases stored names such as "a//b" as they were given."""
        given, plain = os.fspath(name), _plain(name)
        is_old = given != plain and not self._root and _fits(given) and self.bucket.info(given) is not None
        return given if is_old else self._root + plain

    def _folder(self, name: _Name) -> str:
        return self._root + f"{_plain(name)}/".lstrip("/")

    def _has_folder(self, name: _Name) -> bool:
        folder = self._folder(name)
        return folder == self._root or (_fits(folder) and bool(self.bucket.page(folder, limit=1).objects))

    def _is_file(self, name: _Name) -> bool:
        return _fits(found := self._object_name(name)) and self.bucket.info(found) is not None

    def _check_parents(self, name: _Name) -> None:
        if any(map(self._is_file, PurePosixPath(_plain(name)).parents[:-1])):
            raise _error(errno.ENOTDIR, name)

    def _check_place(self, name: _Name, code: int = errno.EISDIR) -> None:
        """Raise an error if no file can have a name. Earlier releases allowed that, and their files stay usable."""
        if not self._is_file(name):
            self._check_parents(name)
            if self._has_folder(name):
                raise _error(code, name)

    def _open(self, name: _Name, mode: str = "rb") -> StoredFile:
        found = self._object_name(name)
        if "r" not in mode:
            self._check_place(name, errno.EEXIST if "x" in mode else errno.EISDIR)
        if "r" not in mode or _fits(found):
            with contextlib.suppress(FileNotFoundError):
                return StoredFile(self.bucket, found, os.fspath(name), mode)
        self._check_place(name)
        raise _error(errno.ENOENT, name)

    def _save(self, name: _Name, content: Any) -> str:
        name = _plain(os.fspath(name).replace("\\", "/"))
        try:
            self._check_place(name) if self._allow_overwrite else self._check_parents(name)
        except NotADirectoryError:
            if self._is_file(parent := posixpath.dirname(name)):
                raise _error(errno.EEXIST, parent) from None
            raise
        upload = self.bucket.upload()
        for piece in content.chunks(objects.CHUNK_BYTES):
            upload.write(piece.encode() if isinstance(piece, str) else piece)
        while True:
            try:
                return upload.commit(self._root + name, overwrite=self._allow_overwrite).name.removeprefix(self._root)
            except FileExistsError:  # another process has taken the name during the upload
                name = str(self.get_available_name(name))

    def is_name_available(self, name: str, max_length: int | None = None) -> bool:
        """Return whether a new file may get a name."""
        return not (max_length and len(name) > max_length) and (self._allow_overwrite or not self.exists(name))

    def exists(self, name: _Name) -> bool:
        """Return whether a file or a directory has a name."""
        return self._is_file(name) or self._has_folder(name)

    def delete(self, name: _Name) -> None:
        """Delete a file, if it exists."""
        if name:
            self._check_place(name, errno.ENOTEMPTY)
        if _fits(found := self._object_name(name)) or not found:
            self.bucket.delete(found)

    def listdir(self, path: _Name) -> tuple[list[str], list[str]]:
        """Return the directories and the files in a directory."""
        prefix, cursor, folders, files = self._folder(os.fspath(path).lstrip("/")), None, list[str](), list[str]()
        while True:
            page = self.bucket.page(prefix, delimiter="/", cursor=cursor)
            folders += [
                folder[len(prefix) : -1] for folder in page.folders if folder != objects.downloads.RESERVED_FOLDER
            ]
            files += [info.name[len(prefix) :] for info in page.objects]
            if (cursor := page.cursor) is None:
                break
        if not folders and not files:  # it may have had files, so it is not an error that it is missing
            self._check_parents(prefix.removeprefix(self._root) + "any")
        return folders, files

    def _info(self, name: _Name) -> objects.ObjectInfo:
        if not _fits(found := self._object_name(name)) or (info := self.bucket.info(found)) is None:
            self._check_place(name)
            raise _error(errno.ENOENT, name)
        return info

    def size(self, name: _Name) -> int:
        """Return the size of a file in bytes."""
        return self._info(name).size_bytes

    def get_modified_time(self, name: _Name) -> datetime:
        """Return when a file was written."""
        modified_at = self._info(name).modified_at
        return modified_at if settings.USE_TZ else timezone.make_naive(modified_at)

    get_created_time = get_accessed_time = get_modified_time

    def url(self, name: _Name | None, *, expires: _Span | None = None) -> str:
        """Return the URL at which the site serves a file. That of a private file works for the time `expires`."""
        given = os.fspath(name or "").replace("\\", "/").lstrip("/")
        plain = _plain(given)
        url = f"{self._url_prefix}{filepath_to_uri(plain)}{'/' * given.endswith('/')}"
        if not self._root:
            if expires is not None:
                raise ValueError("only the URLs of a storage with private=True expire")
            return url
        location, span_s = (
            locate_service(self._location),
            parse_span(self._expires_s if expires is None else expires, "expires"),
        )
        key = _signing_key(location.url, location.name, time.monotonic() // _KEY_S)
        return f"{url}?{objects.downloads.signed_query(key, self._root + plain, math.ceil(time.time() + span_s))}"


@functools.lru_cache(maxsize=64)
def _signing_key(url: str, bucket_name: str, _period: float) -> bytes:
    bucket = shared_client(url).objects(bucket_name)
    if bucket.info(objects.downloads.SIGNING_KEY) is None:
        with contextlib.suppress(FileExistsError):
            bucket.put(objects.downloads.SIGNING_KEY, secrets.token_bytes(32), overwrite=False)
    return bucket.get(objects.downloads.SIGNING_KEY)


def _plain(name: _Name) -> str:
    """Return the shortest path that is equal to a name; "" for the root."""
    plain = posixpath.normpath(name)
    if f"{plain}/".startswith(("/", "../", objects.downloads.RESERVED_FOLDER)):
        raise SuspiciousFileOperation(f"the path {os.fspath(name)!r} is outside of the storage")
    return "" if plain == "." else plain


def _error(code: int, name: _Name) -> OSError:
    return OSError(code, os.strerror(code), os.fspath(name))


def _fits(name: str) -> bool:
    return 0 < len(name.encode()) <= objects.OBJECT_NAME_BYTES_MAX
