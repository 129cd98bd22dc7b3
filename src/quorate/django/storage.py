"""The storage backend for uploaded files. They are objects in the bucket with the name of the location."""

from datetime import datetime
from typing import Any
from urllib.parse import urljoin

from django.conf import settings
from django.core.files import File
from django.core.files.storage import Storage
from django.utils import timezone
from django.utils.deconstruct import deconstructible
from django.utils.encoding import filepath_to_uri

from quorate.api import SyncBucket
from quorate.django.locations import locate_service
from quorate.kernel.errors import UsageError
from quorate.services import objects


class _StoredFile(File):
    """A file that can be opened again after it was closed, as the fields of models expect."""

    def __init__(self, bucket: SyncBucket, name: str) -> None:
        super().__init__(bucket.open(name), name)
        self._bucket = bucket

    def open(self, mode: str | None = None) -> "_StoredFile":
        _check_mode(mode or "rb")
        if self.closed:
            self.file = self._bucket.open(self.name)
        self.seek(0)
        return self

    @property
    def size(self) -> int:
        return self.file.info.size_bytes


def _check_mode(mode: str) -> None:
    if mode != "rb":
        raise UsageError(f"the mode must be 'rb', got {mode!r}; write with save(), and read text with io.TextIOWrapper")


@deconstructible(path="quorate.django.storage.QuorateStorage")
class QuorateStorage(Storage):
    """Files that all processes of a site share.

    Args:
        location: A URL such as "quorate://host:port/bucket". By default that of the database.
        base_url: What `url` puts in front of a name. By default MEDIA_URL. A view of the site must serve it.
        allow_overwrite: Whether a file replaces one with the same name, instead of getting another name.
    """

    def __init__(self, location: str = "", base_url: str | None = None, *, allow_overwrite: bool = False) -> None:
        self._location = location
        self._base_url = base_url
        self._allow_overwrite = allow_overwrite

    @property
    def bucket(self) -> SyncBucket:
        """The bucket. It is not kept, because the test runner changes the location."""
        location = locate_service(self._location)
        return location.client.objects(location.name)

    def _open(self, name: str, mode: str = "rb") -> _StoredFile:
        _check_mode(mode)
        return _StoredFile(self.bucket, name)

    def _save(self, name: str, content: Any) -> str:
        upload = self.bucket.upload()
        for piece in content.chunks(objects.CHUNK_BYTES):
            upload.write(piece.encode() if isinstance(piece, str) else piece)
        while True:
            try:
                return upload.commit(name.replace("\\", "/"), overwrite=self._allow_overwrite).name
            except FileExistsError:  # another process has taken the name during the upload
                name = self.get_available_name(name)

    def is_name_available(self, name: str, max_length: int | None = None) -> bool:
        """Return whether a new file may get a name."""
        return not (max_length and len(name) > max_length) and (self._allow_overwrite or not self.exists(name))

    def exists(self, name: str) -> bool:
        """Return whether a file or a directory has a name."""
        bucket = self.bucket
        return not name or bucket.info(name) is not None or bool(bucket.page(_folder(name), limit=1).objects)

    def delete(self, name: str) -> None:
        """Delete a file, if it exists."""
        self.bucket.delete(name)

    def listdir(self, path: str) -> tuple[list[str], list[str]]:
        """Return the directories and the files in a directory."""
        prefix, cursor, folders, files = _folder(path), None, list[str](), list[str]()
        while True:
            page = self.bucket.page(prefix, delimiter="/", cursor=cursor)
            folders += [folder[len(prefix) : -1] for folder in page.folders]
            files += [info.name[len(prefix) :] for info in page.objects]
            if (cursor := page.cursor) is None:
                return folders, files

    def _info(self, name: str) -> objects.ObjectInfo:
        with self.bucket.open(name) as file:
            return file.info

    def size(self, name: str) -> int:
        """Return the size of a file in bytes."""
        return self._info(name).size_bytes

    def get_modified_time(self, name: str) -> datetime:
        """Return when a file was written."""
        modified_at = self._info(name).modified_at
        return modified_at if settings.USE_TZ else timezone.make_naive(modified_at)

    get_created_time = get_modified_time

    def url(self, name: str) -> str:
        """Return the URL at which the site serves a file."""
        base: str = settings.MEDIA_URL if self._base_url is None else self._base_url
        return urljoin(base.removesuffix("/") + "/", str(filepath_to_uri(name)).lstrip("/"))


def _folder(path: str) -> str:
    name = str(path).strip("/")
    return "" if name in {"", "."} else name + "/"
