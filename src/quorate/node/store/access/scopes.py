"""Puts the permissions of a script into its command, so that all replicas refuse the same calls of the script."""

from functools import lru_cache
from typing import Final

import msgspec

from quorate.base.common.bodies import BodyCodec
from quorate.base.common.commands import transaction_body
from quorate.base.common.limits import OLD_ARGUMENT_BYTES_MAX
from quorate.base.common.options import unwrap
from quorate.base.common.reply import CommandError, ReplyError
from quorate.kernel import Malformed
from quorate.kernel.errors import Refused
from quorate.node.store.access.needs import LEVELS, WRAPPERS, Area, Guard
from quorate.node.store.access.user import User

SCRIPTS: Final = ("eval", "evalsha", "eval_ro", "evalsha_ro")


class _Scope(msgspec.Struct, array_like=True, forbid_unknown_fields=True):
    # The first two arguments of the original call.
    name: bytes
    script: bytes
    rules: tuple[str, ...]
    areas: tuple[Area, ...]


_SCOPES: Final = BodyCodec(_Scope)
_user: Final = lru_cache(256)(User)


def confined(args: list[bytes], guard: Guard, outer: int = 0) -> list[bytes]:
    """Return a call in which every script is restricted by a guard. Raise CommandError if it grows too much."""
    name = args[0][:32].lower().decode("latin-1") if len(args) > 1 else ""
    level = LEVELS.get(name, outer + 1)
    if level <= outer:
        return args  # it is never executed
    if name in SCRIPTS:
        scope = _Scope(args[0].upper(), args[1], guard.user.permissions, tuple(guard.areas))
        return [b"EVAL.AS_RO" if name.endswith("_ro") else b"EVAL.AS", _SCOPES.encode(scope), *args[2:]]
    if name == "quorate.exec" and b"EVAL" in args[1] and (body := transaction_body(args)):
        size_bytes, size_max = 0, max(len(args[1]), OLD_ARGUMENT_BYTES_MAX) + OLD_ARGUMENT_BYTES_MAX
        for command in body.commands:
            command.args = confined(command.args, guard, level)
            if (size_bytes := size_bytes + sum(map(len, command.args))) > size_max:
                raise CommandError("TOOLARGE", "the transaction has too many scripts; split it")
        return [args[0], msgspec.msgpack.encode(body), *args[2:]]
    if name not in WRAPPERS:
        return args
    start = {"quorate.once": 3, "quorate.read": 2}.get(name)
    if start is None:
        unwrapped = unwrap(args)
        start = len(args) - (0 if isinstance(unwrapped, ReplyError) else len(unwrapped[1]))
    return args[:start] + confined(args[start:], guard, level)


def opened(args: list[bytes], store_format: int) -> tuple[list[bytes], Guard]:
    """Return the original call of a confined script, and its guard."""
    try:
        scope = _SCOPES.decode(args[1], store_format)
        user = _user("", scope.rules, store_format=store_format)
        guard = Guard(user, scope.areas, is_script=True, checks_spans=store_format >= 3)
    except Malformed, Refused:
        raise CommandError("ERR", "the permissions of the script cannot be decoded") from None
    name = scope.name.removesuffix(b"_RO") + args[0].removeprefix(b"EVAL.AS")
    return [name, scope.script, *args[2:]], guard
