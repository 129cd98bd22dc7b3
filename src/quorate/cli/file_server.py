"""Answers the requests for uploaded files that Envoy passes on, at a socket that only this user can reach."""

import asyncio
import contextlib
import fcntl
import time
from collections.abc import AsyncIterator, Mapping
from http import HTTPStatus
from pathlib import Path
from urllib.parse import unquote

import h11

from quorate.cli.access import Access
from quorate.cli.file_cache import CachedBucket, DiskCache, Replaced
from quorate.kernel.errors import QuorateError, UsageError
from quorate.services import objects
from quorate.services.objects.peers import ShareAt, Swarm

_Part = h11.Response | h11.Data


@contextlib.asynccontextmanager
async def serving_files(
    access: Access,
    routes: Mapping[str, str],
    socket: str,
    directory: Path,
    limit_bytes: int,
    max_age_s: int,
    share_at: ShareAt | None = None,
) -> AsyncIterator[None]:
    """Serve buckets by the prefix of the path during a block, with a cache in a directory."""
    with _locked(directory):
        cache = DiskCache(directory, limit_bytes)
        async with access.connect() as db, contextlib.AsyncExitStack() as stack:
            buckets = [db.objects(name) for name in dict.fromkeys(routes.values())]
            cached = {one.name: CachedBucket(one, cache, has_peers=share_at is not None) for one in buckets}
            if share_at is not None:
                await stack.enter_async_context(
                    Swarm(db, share_at).sharing({one: cached[one.name].by_hash for one in buckets})
                )
            server = FileServer({prefix: cached[name] for prefix, name in routes.items()}, max_age_s)
            with contextlib.closing(await asyncio.start_unix_server(server.converse, socket, backlog=4_096)):
                yield


def _locked(directory: Path) -> contextlib.ExitStack:
    with contextlib.ExitStack() as stack:
        try:
            directory.mkdir(0o700, parents=True, exist_ok=True)
            fcntl.flock(stack.enter_context((directory / "lock").open("ab")), fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as cause:
            reason = "another gateway uses it" if isinstance(cause, BlockingIOError) else cause.strerror
            raise UsageError(f"--cache-dir {directory} cannot be used: {reason}") from cause
        return stack.pop_all()


class FileServer:
    """Serves buckets over HTTP/1. Envoy has checked the requests, and enforces the limits on size and time."""

    def __init__(self, buckets: Mapping[str, CachedBucket], max_age_s: int = 0) -> None:
        self._max_age_s = max_age_s
        self._buckets = {prefix.rstrip("/") + "/": bucket for prefix, bucket in buckets.items()}

    async def converse(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Answer the requests of one connection. A failure within a body closes it, so that the client notices."""
        http = h11.Connection(h11.SERVER, max_incomplete_event_size=1 << 17)
        with contextlib.closing(writer), contextlib.suppress(OSError, h11.ProtocolError, QuorateError, Replaced):
            while not isinstance(event := http.next_event(), h11.ConnectionClosed):
                if event is h11.NEED_DATA:
                    http.receive_data(await reader.read(1 << 16))
                elif isinstance(event, h11.Request):
                    async for part in self._respond(event):
                        writer.write(http.send(part))
                        await writer.drain()
                        await asyncio.sleep(0)  # a fast download from the cache must not delay the others
                    writer.write(http.send(h11.EndOfMessage()))
                elif not isinstance(event, h11.Data):
                    http.start_next_cycle()

    async def _respond(self, request: h11.Request) -> AsyncIterator[_Part]:
        try:
            try:
                head = await anext(parts := self._parts(request))
            except Replaced:  # the cache now knows the new version
                head = await anext(parts := self._parts(request))
        except FileNotFoundError:
            yield _refusal(HTTPStatus.NOT_FOUND)
        except QuorateError, Replaced:
            yield _refusal(HTTPStatus.SERVICE_UNAVAILABLE, ("Retry-After", "5"))
        else:
            yield head
            async for part in parts:
                yield part

    async def _parts(self, request: h11.Request) -> AsyncIterator[_Part]:
        """Yield a response. Its head waits for the first chunk, so that most failures still get a status."""
        if request.method not in {b"GET", b"HEAD"}:
            yield _refusal(HTTPStatus.METHOD_NOT_ALLOWED, ("Allow", "GET, HEAD"))
            return
        path, _, query = request.target.decode().partition("?")
        if not (prefix := max(filter(path.startswith, self._buckets), key=len, default="")):
            raise FileNotFoundError(path)
        bucket, name = self._buckets[prefix], objects.downloads.object_name(unquote(path.removeprefix(prefix)), query)
        if name.startswith(objects.downloads.PRIVATE_FOLDER) and not await _is_signed(bucket, name, query):
            yield _refusal(HTTPStatus.FORBIDDEN)
            return
        info = await bucket.info(name)
        status, headers, start, end = objects.downloads.download_of(
            info, request.method.decode(), _fields_of(request), self._max_age_s
        )
        first = await anext(pieces := bucket.stream(info, start, end), b"")
        yield h11.Response(status_code=status, headers=list(headers.items()))
        yield h11.Data(first)
        async for piece in pieces:
            yield h11.Data(piece)


def _fields_of(request: h11.Request) -> dict[str, str]:
    """Return the headers. Several lines with one name are one list."""
    lines: dict[str, list[str]] = {}
    for name, text in request.headers:
        lines.setdefault(name.decode(), []).append(text.decode("latin-1"))
    return {name: ", ".join(texts) for name, texts in lines.items()}


async def _is_signed(bucket: CachedBucket, name: str, query: str) -> bool:
    try:
        info = await bucket.info(objects.downloads.SIGNING_KEY)
    except FileNotFoundError:
        return False
    key = b"".join([piece async for piece in bucket.stream(info, 0, info.size_bytes)])
    return objects.downloads.is_signed(key, name, query, time.time())


def _refusal(status: HTTPStatus, *headers: tuple[str, str]) -> h11.Response:
    return h11.Response(status_code=status, headers=[("Content-Length", "0"), *headers])
