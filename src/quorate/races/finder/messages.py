"""A request as plain data, so that the client of another test can send it."""

import contextlib
import io
import json
import re
from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final, TypeAlias
from urllib.parse import parse_qsl, urlencode

import msgspec

Scalar: TypeAlias = str | int | float | bool | None

_BODY_BYTES_MAX: Final = 16 << 10
_CONTENT_TYPE: Final = "content-type"
# These belong to one client, or follow from the body.
_NOT_KEPT: Final = ("cookie", "host", "user-agent", "content-length", "transfer-encoding")
# A field of multipart/form-data that is not a file.
_FORM_PART: Final = re.compile(rb'(; name="([^"]*+)"\r\n\r\n)([^\r]*+)(?=\r\n--)')
_NEW_PART: Final = '\r\nContent-Disposition: form-data; name="{}"\r\n\r\n{}\r\n'


class Message(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A request without its cookies. That of a job has its import path, and its arguments as JSON.

    A *place* names one of its values: "path.2" is what follows the second slash, "query.id" a parameter, and "body.id"
    a field of a form or of JSON. In JSON it may be nested, as "body.variables.ids.0" is.
    """

    method: str
    path: str
    query: str = ""
    # With names in lower case.
    headers: dict[str, str] = {}
    body: bytes = b""
    # Its places that get a value of another request → the place in that request.
    copies: dict[str, str] = {}

    @property
    def is_json(self) -> bool:
        """Whether its body is JSON."""
        return "json" in self.headers.get(_CONTENT_TYPE, "")

    def fields(self) -> dict[str, object]:
        """Return the values of any type that have a name in its body, by their places."""
        if not self.is_json:
            return {place: value for place, value in self.values().items() if place.startswith("body.")}
        with contextlib.suppress(ValueError, RecursionError):
            objects = _objects("body", json.loads(self.body))
            return {f"{place}.{key}": value for place, owner in objects for key, value in owner.items()}
        return {}

    def with_fields(self, added: Mapping[str, Scalar], without: Collection[str] = ()) -> "Message":
        """Return it with further fields, and without some others."""
        if self.is_json:
            for place, owner in list(_objects("body", document := json.loads(self.body))):
                for key in [key for key in owner if f"{place}.{key}" in without]:
                    del owner[key]
                owner |= {own.rpartition(".")[2]: added[own] for own in added if own.rpartition(".")[0] == place}
            return msgspec.structs.replace(self, body=json.dumps(document).encode())
        texts = [(place.removeprefix("body."), _text_in_form(value)) for place, value in added.items()]
        if "multipart" in self.headers.get(_CONTENT_TYPE, ""):
            boundary = self.body.partition(b"\r\n")[0]
            _, *parts = self.body.split(boundary)
            names = [f'; name="{place.removeprefix("body.")}"\r\n'.encode() for place in without]
            kept = [part for part in parts if not any(name in part for name in names)]
            new = [_NEW_PART.format(*field).encode() for field in texts]
            return msgspec.structs.replace(self, body=boundary.join([b"", *new, *kept]))
        form = parse_qsl(self.body.decode(), keep_blank_values=True)
        form = [field for field in form if f"body.{field[0]}" not in without]
        return msgspec.structs.replace(self, body=urlencode(form + texts).encode())

    def values(self) -> dict[str, str | int]:
        """Return its texts and whole numbers, by their places."""
        found: dict[str, str | int] = {f"path.{index}": part for index, part in enumerate(self.path.split("/"))}
        found |= {f"query.{name}": value for name, value in parse_qsl(self.query)}
        content_type = self.headers.get(_CONTENT_TYPE, "")
        with contextlib.suppress(ValueError, RecursionError):  # a test may send a broken body
            if "json" in content_type:
                found |= {place: owner[key] for place, owner, key in _leaves("body", json.loads(self.body))}
            elif "multipart" in content_type:
                found |= {f"body.{name.decode()}": value.decode() for _, name, value in _FORM_PART.findall(self.body)}
            elif "urlencoded" in content_type:
                found |= {f"body.{name}": value for name, value in parse_qsl(self.body.decode())}
        return found

    def aimed_at(self, other: "Message") -> "Message":
        """Return it with values of another request: `copies`, and for "{2}" in its path the value at "path.2"."""
        theirs = other.values()
        new = {place: theirs[source] for place, source in self.copies.items() if source in theirs}
        gaps = {f"{{{index}}}": part for index, part in enumerate(other.path.split("/"))}
        path = "/".join(gaps.get(part, part) for part in self.path.split("/"))
        return msgspec.structs.replace(self, path=path).with_values(new)

    def with_values(self, new: Mapping[str, str | int]) -> "Message":
        """Return it with other values at some places."""
        parts = [new.get(f"path.{index}", part) for index, part in enumerate(self.path.split("/"))]
        query = _form_with(self.query, "query", new)
        return Message(self.method, "/".join(map(str, parts)), query, self.headers, self._body_with(new))

    def _body_with(self, new: Mapping[str, str | int]) -> bytes:
        def replace(part: re.Match[bytes]) -> bytes:
            value = new.get(f"body.{part[2].decode()}")
            return part[0] if value is None else part[1] + str(value).encode()

        if not any(place.startswith("body.") for place in new):
            return self.body
        content_type = self.headers.get(_CONTENT_TYPE, "")
        if "multipart" in content_type:
            return _FORM_PART.sub(replace, self.body)
        if "json" not in content_type:
            return _form_with(self.body.decode(), "body", new).encode()
        document = json.loads(self.body)
        for place, owner, key in _leaves("body", document):
            if place in new:
                text = str(new[place])
                owner[key] = int(text) if isinstance(owner[key], int) and text.isdecimal() else text
        return json.dumps(document).encode()


def _leaves(place: str, owner: Any) -> Iterator[tuple[str, Any, Any]]:
    """Yield the place of each text and whole number in a document, with its container and its key there."""
    if not isinstance(owner, dict | list):
        return
    for key in owner if isinstance(owner, dict) else range(len(owner)):
        if type(owner[key]) in (str, int):
            yield f"{place}.{key}", owner, key
        else:
            yield from _leaves(f"{place}.{key}", owner[key])


def _objects(place: str, value: object) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield a document and the objects within it that are not in a list, each with its place."""
    if isinstance(value, dict):
        yield place, value
        for key, part in value.items():
            yield from _objects(f"{place}.{key}", part)


def _text_in_form(value: Scalar) -> str:
    return "" if value is None else value if isinstance(value, str) else json.dumps(value)


def _form_with(form: str, part: str, new: Mapping[str, str | int]) -> str:
    if not any(place.startswith(f"{part}.") for place in new):
        return form
    fields = parse_qsl(form, keep_blank_values=True)
    return urlencode([(name, new.get(f"{part}.{name}", value)) for name, value in fields])


def message_of(method: str, path: str, query: str, headers: Mapping[str, object], body: bytes) -> Message | None:
    """Return a request without what belongs to its client; None if it is too large to keep."""
    if len(body) > _BODY_BYTES_MAX:
        return None
    kept = {name: value for name, value in headers.items() if name not in _NOT_KEPT and type(value) is str}
    return Message(method, path, query, kept, body)


def headers_of(environ: Mapping[str, Any]) -> dict[str, Any]:
    """Return those of a request of WSGI, with names in lower case."""
    return {
        name.removeprefix("HTTP_").replace("_", "-").lower(): value
        for name, value in environ.items()
        if name.startswith("HTTP_") or name == "CONTENT_TYPE"
    }


def as_environ(headers: Mapping[str, str]) -> dict[str, str]:
    """Return some headers with their names in WSGI."""
    return {f"HTTP_{name.replace('-', '_').upper()}": value for name, value in headers.items()}


def message_of_environ(environ: Mapping[str, Any], body: bytes) -> Message | None:
    """Read a request of WSGI. Return None if it is too large to keep."""
    method, path = environ.get("REQUEST_METHOD", "GET"), environ.get("PATH_INFO", "/")
    return message_of(str(method), str(path), str(environ.get("QUERY_STRING", "")), headers_of(environ), body)


def message_of_httpx(request: Any) -> Message | None:
    """Read a request of httpx whose body has been read. Return None if it is too large to keep."""
    url = request.url
    return message_of(request.method, url.path, url.query.decode(), dict(request.headers), request.content)


def environ_with(environ: Mapping[str, Any], message: Message) -> dict[str, Any]:
    """Return a request of WSGI that sends a message. Its own headers win, because they have the right credentials."""
    merged = {**as_environ(message.headers), **environ}
    merged.pop("HTTP_CONTENT_TYPE", None)
    return merged | {
        "REQUEST_METHOD": message.method,
        "PATH_INFO": message.path,
        "QUERY_STRING": message.query,
        "CONTENT_TYPE": message.headers.get(_CONTENT_TYPE, ""),
        "CONTENT_LENGTH": str(len(message.body)),
        "wsgi.input": io.BytesIO(message.body),
    }


def httpx_request_with(request: Any, message: Message) -> Any:
    """Like `environ_with`, for a request of httpx."""
    of_body = (_CONTENT_TYPE, "content-length", "transfer-encoding")
    own = {name: value for name, value in request.headers.items() if name not in of_body}
    url = request.url.copy_with(path=message.path, query=message.query.encode() or None)
    return type(request)(message.method, url, headers=message.headers | own, content=message.body)
