"""Objects as a file system of fsspec, for pandas, PyArrow and Dask: `quorate://host:port/bucket/name`.

As in S3, a directory is only the common beginning of some names. So there is no empty one, except for a bucket.
"""

import errno
import logging
import sys
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlencode

from fsspec import AbstractFileSystem
from fsspec.spec import AbstractBufferedFile

from quorate.api import SyncBucket, SyncUpload, parse_url, shared_client
from quorate.base.common.urls import SCHEME
from quorate.kernel.errors import UsageError
from quorate.services import Span, objects

log = logging.getLogger("quorate.objects")


def _file(bucket: str, info: objects.ObjectInfo) -> dict[str, Any]:
    name, mtime = f"/{bucket}/{info.name}", info.modified_at.timestamp()
    return {"name": name, "size": info.size_bytes, "type": "file", "sha256": info.sha256, "mtime": mtime}


def _directory(path: str) -> dict[str, Any]:
    return {"name": path, "size": 0, "type": "directory"}


def _fits(name: str) -> bool:
    """Return whether an object can have a name, or one that begins with it."""
    return len(name.encode(errors="replace")) <= objects.OBJECT_NAME_BYTES_MAX


class QuorateFileSystem(AbstractFileSystem):
    """The buckets of a cluster. Paths are "/bucket/name". It can be pickled, and each process opens one client.

    Args:
        cluster: The part of a URL in front of the path: "[user:password@]host:port,host:port".
        grace: See `Bucket`.
        options: `user`, `password`, `authority`, `certificate`, `key` and `request_timeout`; or, in place of a
            cluster, the `directory` of an embedded store, which only one process can open.
    """

    protocol = "quorate"
    root_marker = "/"

    def __init__(self, cluster: str = "", *, grace: Span = "1h", **options: Any) -> None:
        own = {word: options.pop(word) for word in ("use_listings_cache", "listings_expiry_time") if word in options}
        super().__init__(**own)
        if not cluster and "directory" not in options:
            raise UsageError(
                f"the URL needs addresses, as in {SCHEME}host:port/bucket/name, or the storage option `directory`; "
                "with an App or a client, pass a file from its objects(bucket).open(name) in place of the URL"
            )
        self._url = f"{SCHEME}{cluster.removeprefix(SCHEME).rstrip('/')}/?{urlencode(options)}"
        self._cluster = parse_url(self._url).cluster or SCHEME
        self._grace = grace

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        if isinstance(path, list):
            return [cls._strip_protocol(one) for one in path]
        if (text := str(path)).startswith(SCHEME):
            text = text.removeprefix(SCHEME).partition("/")[2]
        return "/" + text.strip("/")

    @staticmethod
    def _get_kwargs_from_urls(path: str) -> dict[str, str]:
        cluster = path.removeprefix(SCHEME).partition("/")[0] if path.startswith(SCHEME) else ""
        return {"cluster": cluster} if cluster else {}

    def unstrip_protocol(self, name: str) -> str:
        """Return the URL of a path, without the login."""
        return f"{self._cluster}{self._strip_protocol(name)}"

    def _locate(self, path: str) -> tuple[SyncBucket, str, str]:
        """Return a bucket, its name, and the name in it."""
        bucket, _, name = self._strip_protocol(path)[1:].partition("/")
        if not bucket:
            raise UsageError(f"a path must begin with a bucket, as in {SCHEME}host:port/bucket/name, got {path!r}")
        return shared_client(self._url).objects(bucket, grace=self._grace), bucket, name

    def _locate_file(self, path: str) -> tuple[SyncBucket, str]:
        bucket, _, name = self._locate(path)
        if not name:
            raise IsADirectoryError(errno.EISDIR, "this is a bucket; add the name of an object", path)
        return bucket, name

    def info(self, path: str, **_options: Any) -> dict[str, Any]:
        """Return the details of a file or directory."""
        if (path := self._strip_protocol(path)).count("/") == 1:
            return _directory(path)
        bucket, title, name = self._locate(path)
        if _fits(name) and (info := bucket.info(name)) is not None:
            return _file(title, info)
        if _fits(name + "/") and bucket.page(name + "/", limit=1).objects:
            return _directory(path)
        raise FileNotFoundError(errno.ENOENT, "no such object or directory", path)

    def exists(self, path: str, **_options: Any) -> bool:
        """Return whether a path exists. Unlike the base class, raise an error if the cluster cannot tell."""
        try:
            self.info(path)
        except FileNotFoundError:
            return False
        return True

    def isfile(self, path: str) -> bool:
        """Return whether an object exists; see `exists`."""
        return self.exists(path) and self.info(path)["type"] == "file"

    def ls(self, path: str, detail: bool = True, **_options: Any) -> list[Any]:  # noqa: FBT001, FBT002
        """List a directory, or one file."""
        found = list(self._entries(path))
        if not found and (info := self.info(path))["type"] == "file":
            found = [info]
        return found if detail else [entry["name"] for entry in found]

    def _entries(self, path: str) -> Iterator[dict[str, Any]]:
        (bucket, title, name), cursor = self._locate(path), None
        while _fits(name + "/"):
            page = bucket.page(name and name + "/", delimiter="/", cursor=cursor)
            yield from (_file(title, info) for info in page.objects)
            yield from (_directory(f"/{title}/{folder[:-1]}") for folder in page.folders)
            if (cursor := page.cursor) is None:
                return

    def modified(self, path: str) -> Any:
        """Return when a file was written."""
        bucket, name = self._locate_file(path)
        with bucket.open(name) as file:
            return file.info.modified_at

    def cat_file(self, path: str, start: int | None = None, end: int | None = None, **_options: Any) -> bytes:
        """Return a file, or a range of it."""
        bucket, name = self._locate_file(path)
        return bucket.get(name, start or 0, end)

    def cp_file(self, path1: str, path2: str, **_options: Any) -> None:
        """Copy a file. Within one bucket, the copy shares all chunks."""
        if self.info(path1)["type"] == "file":
            (source, name), (target, new_name) = self._locate_file(path1), self._locate_file(path2)
            target.put(new_name, source.stream(name))

    def rm_file(self, path: str) -> None:
        """Delete a file, if it exists."""
        bucket, _, name = self._locate(path)
        if name:
            bucket.delete(name)

    def _open(self, path: str, mode: str = "rb", **options: Any) -> "QuorateFile":
        return QuorateFile(self, path, mode, **options)


class QuorateFile(AbstractBufferedFile):
    """A file that reads one version of an object, or that becomes an object when it is closed.

    Wrappers such as those of pandas close their file also after an error. So a file is not stored if it is closed
    while an exception is being handled. `close` then raises that exception again, so that no handler overlooks this.
    """

    DEFAULT_BLOCK_SIZE = objects.CHUNK_BYTES

    def __init__(self, fs: QuorateFileSystem, path: str, mode: str, **options: Any) -> None:
        self._bucket, self._name = fs._locate_file(path)
        self._upload: SyncUpload | None = None
        self._earlier_error = sys.exception()
        if mode == "rb":
            self._source = self._bucket.open(self._name)
            self._details = _file(fs._locate(path)[1], self._source.info)
            options["size"] = self._source.info.size_bytes
        elif self._bucket.info(self._name) and mode == "xb":  # in any mode, an invalid name fails now
            raise FileExistsError(errno.EEXIST, "the object exists", path)
        super().__init__(fs, path, mode, **options)

    def _fetch_range(self, start: int, end: int) -> bytes:
        return self._source.read_range(start, end)

    def _initiate_upload(self) -> None:
        upload = self._bucket.upload()
        if self.mode == "ab" and self._bucket.info(self._name):
            for piece in self._bucket.stream(self._name):
                upload.write(piece)
        self._upload = upload

    def _upload_chunk(self, final: bool = False) -> None:  # noqa: FBT001, FBT002
        assert self._upload is not None, "the base class has begun the upload"
        self._upload.write(self.buffer.getvalue())
        if final and self.autocommit:
            self.commit()

    def commit(self) -> None:
        """Make the object visible, unless it was discarded. A transaction of fsspec calls this at its end."""
        if not self.forced:
            self.close()
        if (upload := self._upload) is not None:
            self._upload = None
            upload.commit(self._name, overwrite=self.mode != "xb")

    def discard(self) -> None:
        """Close the file without storing what was written."""
        self._upload, self.closed = None, True

    def close(self) -> None:
        """Store what was written, unless an exception is being handled."""
        if self.writable() and (error := sys.exception()) is not None and error is not self._earlier_error:
            self.discard()
            error.add_note(f"{self.path} was not stored, because it was closed while this exception was being handled")
            raise error
        super().close()

    def __del__(self) -> None:
        """Unlike the base class, do not store a file that an error may have left half written."""
        if not self.closed and self.writable():
            log.warning("%s was not stored, because it was never closed", self.path)
