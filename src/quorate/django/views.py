"""The view that serves uploaded files."""

import contextlib
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from typing import Any

from asgiref.sync import sync_to_async
from django.core.exceptions import PermissionDenied
from django.core.handlers.asgi import ASGIRequest
from django.db import transaction
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseNotAllowed, StreamingHttpResponse

from quorate.django.storage import QuorateStorage
from quorate.services import objects


@transaction.non_atomic_requests
def serve(request: HttpRequest, path: str, storages: Sequence[QuorateStorage]) -> HttpResponse | StreamingHttpResponse:
    """Stream a file from the first of the storages that has it. A private one needs the URL that it has signed."""
    if request.method not in {"GET", "HEAD"}:
        return HttpResponseNotAllowed(["GET", "HEAD"])
    try:
        file, storage = _find(path, request.META.get("QUERY_STRING", ""), storages)
    except FileNotFoundError:
        raise Http404("there is no such file") from None
    status, headers, start, end = objects.downloads.download_of(
        file.info, request.method, request.headers, storage._max_age_s
    )
    if start == end:
        return HttpResponse(status=status, headers=headers)
    if status == 206:  # GZipMiddleware would compress the range, which then no longer matches its offsets
        headers["Content-Encoding"] = "identity"
    pieces = (
        file.read_range(offset, min(offset + objects.CHUNK_BYTES, end))
        for offset in range(start, end, objects.CHUNK_BYTES)
    )
    # Django reads an iterator of the other kind into memory before it sends anything.
    body = _awaited(pieces) if isinstance(request, ASGIRequest) else pieces
    return StreamingHttpResponse(body, status=status, headers=headers)


def _find(path: str, query: str, storages: Sequence[QuorateStorage]) -> tuple[Any, QuorateStorage]:
    name = objects.downloads.object_name(path, query)
    is_private = name.startswith(objects.downloads.PRIVATE_FOLDER)
    storages = [storage for storage in storages if is_private or not storage._root]
    if is_private and not (storages := [one for one in storages if _is_signed(one.bucket, name, query)]):
        raise PermissionDenied("the URL has expired, or its signature is wrong")
    for storage in storages:
        with contextlib.suppress(FileNotFoundError):
            return storage.bucket.open(name), storage
    raise FileNotFoundError(name)


def _is_signed(bucket: Any, name: str, query: str) -> bool:
    try:
        return objects.downloads.is_signed(bucket.get(objects.downloads.SIGNING_KEY), name, query, time.time())
    except FileNotFoundError:
        return False


async def _awaited(pieces: Iterator[bytes]) -> AsyncIterator[bytes]:
    while piece := await sync_to_async(lambda: next(pieces, b""), thread_sensitive=False)():
        yield piece
