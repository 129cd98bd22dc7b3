"""Decides the HTTP response for an uploaded file. Django's view and the gateway both use it, so they answer alike.

Private files and the key that signs their URLs are in a folder of the bucket that no unsigned URL can name. So no
setting of a view or a gateway can publish them, and every server that can read the bucket can check a signature.
"""

import hmac
import re
from collections.abc import Mapping
from datetime import UTC, datetime
from email.utils import format_datetime, parsedate_to_datetime
from typing import Final, NamedTuple
from urllib.parse import parse_qsl

from quorate.services.objects.bucket import OBJECT_NAME_BYTES_MAX, ObjectInfo

RESERVED_FOLDER: Final = ".quorate/"
PRIVATE_FOLDER: Final = RESERVED_FOLDER + "private/"
SIGNING_KEY: Final = RESERVED_FOLDER + "signing-key"

# What a browser may show, because it cannot run code in the origin of the site.
_SHOWN: Final = {
    **{ending: f"image/{ending}" for ending in ("apng", "avif", "bmp", "gif", "heic", "jpeg", "png", "tiff", "webp")},
    **{ending: f"audio/{ending}" for ending in ("aac", "flac", "ogg", "wav")},
    **{ending: f"video/{ending}" for ending in ("mp4", "webm")},
    **{ending: f"font/{ending}" for ending in ("otf", "ttf", "woff", "woff2")},
    "ico": "image/x-icon",
    "jpg": "image/jpeg",
    "json": "application/json",
    "m4a": "audio/mp4",
    "mov": "video/quicktime",
    "mp3": "audio/mpeg",
    "pdf": "application/pdf",
    "txt": "text/plain; charset=utf-8",
    "vtt": "text/vtt",
}
# All others are saved. An SVG needs its type for <img>, in which its scripts do not run.
_SAVED: Final = {"svg": "image/svg+xml", "csv": "text/csv", "zip": "application/zip"}
_SANDBOX: Final = "sandbox; default-src 'none'; style-src 'unsafe-inline'; img-src data:"
_RANGE: Final = re.compile(r"bytes=(?:([0-9]{1,30})-([0-9]{0,30})|-([0-9]{1,30}))", re.IGNORECASE)


class Download(NamedTuple):
    """A response, whose body is the bytes [start:end] of the object."""

    status: int
    headers: dict[str, str]
    start: int = 0
    end: int = 0


def signed_query(key: bytes, name: str, expires_s: int) -> str:
    """Return the query of a URL that gives an object until a Unix time."""
    return f"expires={expires_s}&signature={_signature(key, name, str(expires_s))}"


def _signature(key: bytes, name: str, expires: str) -> str:
    return hmac.digest(key, f"{expires}/{name}".encode(), "sha256").hex()


def is_signed(key: bytes, name: str, query: str, now_s: float) -> bool:
    """Return whether a query is from `signed_query`, and has not expired."""
    fields = dict(parse_qsl(query))
    expires, signature = fields.get("expires", ""), fields.get("signature", "")
    if not re.fullmatch(r"[0-9]{1,20}", expires) or int(expires) <= now_s:
        return False
    return hmac.compare_digest(_signature(key, name, expires).encode(), signature.encode())


def object_name(path: str, query: str) -> str:
    """Return the object for the decoded rest of a URL. If it is in PRIVATE_FOLDER, the caller must ask `is_signed`."""
    name = PRIVATE_FOLDER + path if "signature" in dict(parse_qsl(query)) else path
    if not path or path.startswith(RESERVED_FOLDER) or len(name.encode()) > OBJECT_NAME_BYTES_MAX:
        raise FileNotFoundError(path)
    return name


def download_of(info: ObjectInfo, method: str, asked: Mapping[str, str], max_age_s: int = 0) -> Download:
    """Answer GET or HEAD as RFC 9110 says. `asked` finds the headers of the request by their names in lower case."""
    size, tag, modified = info.size_bytes, f'"{info.sha256}"', format_datetime(info.modified_at, usegmt=True)
    ending = info.name.rpartition(".")[2].lower()
    audience = "private, " if info.name.startswith(PRIVATE_FOLDER) else ""
    headers = {
        "ETag": tag,
        "Last-Modified": modified,
        "Accept-Ranges": "bytes",
        "Cache-Control": audience + (f"max-age={max_age_s}" if max_age_s else "no-cache"),
        "Content-Type": _SHOWN.get(ending) or _SAVED.get(ending, "application/octet-stream"),
        "X-Content-Type-Options": "nosniff",
    }
    if ending not in _SHOWN:
        headers |= {"Content-Disposition": "attachment", "Content-Security-Policy": _SANDBOX}
    refusal = headers | {"Content-Length": "0", "Cache-Control": audience + "no-cache"}
    second = info.modified_at.replace(microsecond=0)
    if not _is_expected(asked, tag, second):
        return Download(412, refusal)
    if _is_known(asked, tag, second):
        return Download(304, headers)
    # Several ranges get the whole file. So does a date in If-Range, because a file may change twice in a second.
    span = _span(asked.get("range", ""), size) if method == "GET" and asked.get("if-range", tag) == tag else None
    if span is None:
        return Download(200, headers | {"Content-Length": str(size)}, 0, size if method == "GET" else 0)
    start, end = span
    if start >= end:
        return Download(416, refusal | {"Content-Range": f"bytes */{size}"})
    headers |= {"Content-Length": str(end - start), "Content-Range": f"bytes {start}-{end - 1}/{size}"}
    return Download(206, headers, start, end)


def _is_expected(asked: Mapping[str, str], tag: str, second: datetime) -> bool:
    """Return whether the file is the one that the client has begun to download (§13.2.2, steps 1 and 2)."""
    if "if-match" in asked:
        return not _tags(asked["if-match"]).isdisjoint({"*", tag})
    limit = _date(asked.get("if-unmodified-since", ""))
    return limit is None or second <= limit


def _is_known(asked: Mapping[str, str], tag: str, second: datetime) -> bool:
    """Return whether the client has the file already (§13.2.2, steps 3 and 4)."""
    if "if-none-match" in asked:
        return not _tags(asked["if-none-match"]).isdisjoint({"*", tag, f"W/{tag}"})
    limit = _date(asked.get("if-modified-since", ""))
    return limit is not None and second <= limit


def _date(header: str) -> datetime | None:
    """Return None for what a server must ignore: a text that is not a date, or a list of dates."""
    if header.count(":") != 2:
        return None
    try:
        date = parsedate_to_datetime(header)
    except ValueError, OverflowError:
        return None
    return date.replace(tzinfo=date.tzinfo or UTC)


def _tags(header: str) -> set[str]:
    return {tag.strip() for tag in header.split(",")}


def _span(header: str, size: int) -> tuple[int, int] | None:
    if not size or not (found := _RANGE.fullmatch(header)):
        return None
    first, last, suffix = found.groups()
    return (max(0, size - int(suffix)), size) if suffix else (int(first), min(size, int(last or size) + 1))
