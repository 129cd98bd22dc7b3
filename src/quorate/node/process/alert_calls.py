"""The `Outside` of a real node's teller: its requests over HTTP, and the file `told-alerts-1.json`."""

import asyncio
import base64
import http.client
import ssl
import threading
import urllib.error
import urllib.request
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from typing import Final, TypeVar
from urllib.parse import unquote, urlsplit

from quorate.version import __version__

T = TypeVar("T")

_TIMEOUT_S: Final = 10.0
_THREAD_COUNT_MAX: Final = 16


class AlertCalls:
    """Each call has a thread that no other work waits for, also not the end of the process."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / "told-alerts-1.json"
        self._threads = threading.Semaphore(_THREAD_COUNT_MAX)

    async def call(self, url: str, body: tuple[str, bytes] | None) -> None:
        """See `Outside`."""
        await self._in_thread(partial(_request, url, body))

    async def load(self) -> bytes:
        """See `Outside`."""
        return await self._in_thread(self._path.read_bytes)

    async def save(self, data: bytes) -> None:
        """See `Outside`. The reader ignores a torn file."""
        await self._in_thread(partial(self._path.write_bytes, data))

    async def _in_thread(self, work: Callable[[], T]) -> T:
        result: Future[T] = Future()
        result.set_running_or_notify_cancel()

        def run() -> None:
            try:
                result.set_result(work())
            except Exception as error:  # noqa: BLE001  (the waiting task gets it)
                result.set_exception(error)
            finally:
                self._threads.release()

        if not self._threads.acquire(blocking=False):
            raise OSError("too many earlier calls have not ended")
        threading.Thread(target=run, daemon=True).start()
        try:
            return await asyncio.wait_for(asyncio.wrap_future(result), _TIMEOUT_S)
        except TimeoutError:
            raise OSError(f"no answer within {_TIMEOUT_S:g} s") from None


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    """A redirect would lose the body, and then look like a success."""

    def redirect_request(self, *_arguments: object) -> None:
        return None


def _request(url: str, body: tuple[str, bytes] | None) -> None:
    """Raise OSError with a text that has nothing of the URL."""
    parts, headers = urlsplit(url), {"User-Agent": f"quorate/{__version__}"}
    login, _, host = parts.netloc.rpartition("@")
    if login:
        headers["Authorization"] = f"Basic {base64.b64encode(unquote(login).encode()).decode()}"
    if body is not None:
        headers["Content-Type"] = body[0]
    request = urllib.request.Request(parts._replace(netloc=host).geturl(), body[1] if body else None, headers)
    try:
        urllib.request.build_opener(_NoRedirects).open(request, timeout=_TIMEOUT_S).close()
    except urllib.error.HTTPError as answer:
        answer.close()
        raise OSError(f"the answer has the status {answer.code}") from None
    except (OSError, ValueError, http.client.HTTPException) as error:
        cause = error.reason if isinstance(error, urllib.error.URLError) else error
        if isinstance(cause, ssl.SSLError):
            raise OSError(f"TLS has failed ({cause.reason})") from None
        raise OSError(getattr(cause, "strerror", None) or type(cause).__name__) from None
