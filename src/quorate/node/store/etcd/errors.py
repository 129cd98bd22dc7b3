"""Errors of the etcd port. Clients compare their texts, so those that etcd also has must not change."""

from enum import IntEnum
from typing import Final

from quorate.base.common.reply import CommandError

AGAIN: Final = "AGAIN"
"""The code of a query that has done a part of its work, and must be repeated. Clients never see it."""


class Code(IntEnum):
    """The status codes of gRPC that the port uses."""

    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    NOT_FOUND = 5
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    UNAUTHENTICATED = 16


class EtcdError(CommandError):
    """A call failed. It had no effect, unless the text is "request timed out"."""

    def __init__(self, code: Code, text: str, *, prefix: str = "etcdserver: ") -> None:
        super().__init__(code.name, text)
        self.code = code
        self.message = prefix + text
