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

from quorate.api import SyncBucket, shared_client
from quorate.django.locations import locate_service
from quorate.django.stored_files import StoredFile
from quorate.kernel import parse_span
from quorate.services import objects

_Name: TypeAlias = str | os.PathLike[str]
_Span: TypeAlias = float | str | timedelta
# A process notices after this time that the signing key was deleted.
_KEY_S: Final = 10


# Programs catch either the error of a file system, or FileNotFoundError as for any other store of objects.
class _DirectoryInsteadOfFile(IsADirectoryError, FileNotFoundError):
    pass


class _MissingBelowFile(NotADirectoryError, FileNotFoundError):
    pass


@deconstructible(path="quorate.django.storage.QuorateStorage")
class QuorateStorage(Storage):
    """Files that all processes of a site share.

    Args:
        location: A URL such as "quorate://host:port/bucket". By default that of the database.
        base_url: What `url` puts in front of a name. By default MEDIA_URL. `quorate.django.urls` serves it.
        allow_overwrite: Whether a file replaces one with the same name, instead of getting another name.
        private: Whether files are served only at signed URLs. They are kept apart from the bucket's other files.
        expires: How long a signed URL works.
        max_age: How long a browser may reuse a file. By default it asks each time whether the file has changed.
    """

    def __init__(
        self,
        location: str = "",
        base_url: str | None = None,
        *,
        allow_overwrite: bool = False,
        private: bool = False,
        expires: _Span = "1h",
        max_age: _Span = 0,
    ) -> None:
        self._location = location
        self._base_url = base_url
        self._allow_overwrite = allow_overwrite
        self._root = objects.downloads.PRIVATE_FOLDER if private else ""
        self._expires_s = parse_span(expires, "expires")
        self._max_age_s = int(parse_span(max_age, "max_age")) if max_age else 0

    # For a storage that an earlier release has pickled.
    _root = ""
    _max_age_s = 0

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
        given = os.fspath(name)
        if self._has_old_object(given):
            return given
        return self._root + _plain(given)

    def _has_old_object(self, given: str) -> bool:
        is_plain = given == _plain(given.lstrip("/"))
        return not is_plain and not self._root and _fits(given) and self.bucket.info(given) is not None

    def _prefixes(self, path: _Name) -> list[str]:
        """Return how the objects in a directory begin: with its shortest path, or as an earlier release stored them."""
        given = _text(path).strip("/")
        plain = _plain(given)
        prefixes = [self._root + f"{plain}/".lstrip("/")]
        if given not in (plain, ".") and not self._root:
            prefixes.append(f"{given}/")
        return [prefix for prefix in prefixes if not prefix or _fits(prefix)]

    def _has_folder(self, name: _Name) -> bool:
        return any(prefix == self._root or self.bucket.page(prefix, limit=1).objects for prefix in self._prefixes(name))

    def _is_file(self, name: _Name) -> bool:
        if posixpath.isabs(name):
            return self._has_old_object(os.fspath(name))
        return _fits(found := self._object_name(name)) and self.bucket.info(found) is not None

    def _missing(self, name: _Name) -> OSError:
        """Return the error for reading a name that is not a file."""
        if self._has_folder(name):
            return _DirectoryInsteadOfFile(errno.EISDIR, os.strerror(errno.EISDIR), os.fspath(name))
        if any(map(self._is_file, PurePosixPath(_plain(name)).parents[:-1])):
            return _MissingBelowFile(errno.ENOTDIR, os.strerror(errno.ENOTDIR), os.fspath(name))
        return _error(errno.ENOENT, name)

    def _open(self, name: _Name, mode: str = "rb") -> StoredFile:
        found = self._object_name(name)
        if "r" not in mode and not self._is_file(name) and self._has_folder(name):
            raise _error(errno.EEXIST if "x" in mode else errno.EISDIR, name)
        if "r" not in mode or _fits(found):
            with contextlib.suppress(FileNotFoundError):
                return StoredFile(self.bucket, found, os.fspath(name), mode)
        raise self._missing(name)

    def _save(self, name: _Name, content: Any) -> str:
        name = self._object_name(os.fspath(name).replace("\\", "/")).removeprefix(self._root)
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
        return not name or self._is_file(name) or self._has_folder(name)

    def delete(self, name: _Name) -> None:
        """Delete a file, if it exists. The files below its name remain."""
        if posixpath.isabs(name) and not self._is_file(name):
            return
        if _fits(found := self._object_name(name)) or not found:
            self.bucket.delete(found)

    def listdir(self, path: _Name) -> tuple[list[str], list[str]]:
        """Return the directories and the files in a directory."""
        folders: dict[str, None] = {}
        files: dict[str, None] = {}
        for prefix in self._prefixes(path):
            more_folders, more_files = self._entries(prefix)
            folders |= dict.fromkeys(more_folders)
            files |= dict.fromkeys(more_files)
        return list(folders), list(files)

    def _entries(self, prefix: str) -> tuple[list[str], list[str]]:
        folders: list[str] = []
        files: list[str] = []
        cursor = None
        while True:
            page = self.bucket.page(prefix, delimiter="/", cursor=cursor)
            folders += [
                folder[len(prefix) : -1] for folder in page.folders if folder != objects.downloads.RESERVED_FOLDER
            ]
            files += [info.name[len(prefix) :] for info in page.objects]
            if (cursor := page.cursor) is None:
                return folders, files

    def _info(self, name: _Name) -> objects.ObjectInfo:
        if not _fits(found := self._object_name(name)) or (info := self.bucket.info(found)) is None:
            raise self._missing(name)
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
        given = _text(name or "").replace("\\", "/").lstrip("/")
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


def _text(name: object) -> str:
    """Return a path as text. Programs also pass ids and lazy strings."""
    if isinstance(name, os.PathLike):
        return os.fsdecode(name)
    return str(name)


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
