"""ACL: lists and changes users. QUORATE.TRAIL: exports the head of the trail."""

import secrets
from functools import partial
from itertools import islice

from quorate.kernel import SECOND
from quorate.node.doors.resp.access import awaited
from quorate.node.doors.resp.connection import Connection
from quorate.node.doors.resp.table import Container, InMulti, NoReply, always, door_command, find_command
from quorate.node.doors.resp.wire import DoorReply
from quorate.node.store import OK, CommandError, ReplyError, User, access

acl = Container("ACL", "Lists and changes users.", "noscript loading stale", in_multi=InMulti.REFUSE)
_admin = partial(acl, needs_admin=True)
_admin("SAVE", 2, "Accepted without effect: every change is saved.")(always(OK))


def _text(word: bytes) -> str:
    return word[:128].decode(errors="replace")


def _shown(connection: Connection, user: User) -> list[str]:
    """Return the rules of a user. A plain password in the configuration has a weak hash, which stays secret."""
    is_hidden = user.name in connection.server.users.configured
    return ["#configured" if is_hidden and rule[0] == "#" else rule for rule in user.rules()]


@_admin("SETUSER", -3, "Creates a user on all nodes, or adds rules: ACL SETUSER name [rule ...].")
def _setuser(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    return awaited(connection, partial(connection.server.users.change, _text(args[2]), args[3:])) or OK


@_admin("DELUSER", -3, "Deletes users, and closes their connections on all nodes.")
def _deluser(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    return awaited(connection, partial(connection.server.users.delete, [_text(name) for name in args[2:]]))


@_admin("USERS", 2, "Returns the names of all users.")
@_admin("LIST", 2, "Returns the rules of all users.")
@_admin("GETUSER", 3, "Returns the rules of a user.")
@_admin("DRYRUN", -4, "Returns whether a user may make a call: ACL DRYRUN name command [arg ...].")
def _inspect(connection: Connection, args: list[bytes]) -> DoorReply | NoReply:
    users = connection.server.users
    if users.table is not None and (waiting := awaited(connection, users.table.catch_up)):
        return waiting
    word, names = args[1].upper(), sorted(users.all)
    if word == b"USERS":
        return [name.encode() for name in names]
    if word == b"LIST":
        return [" ".join(["user", name, *_shown(connection, users.all[name])]).encode() for name in names]
    user = users.all.get(_text(args[2]))
    if word == b"GETUSER":
        return None if user is None else _describe(_shown(connection, user))
    return _dry_run(connection, user, args[3:]) if user else ReplyError("ERR", f"User '{_text(args[2])}' not found")


def _describe(rules: list[str]) -> dict[bytes, DoorReply]:
    def starting(*starts: str) -> list[bytes]:
        return [rule.encode() for rule in rules if rule.startswith(starts)]

    return {
        b"flags": starting("on", "off", "nopass", "max", "script="),
        b"passwords": [rule[1:] for rule in starting("#")],
        b"commands": b" ".join(starting("+", "-")),
        b"keys": b" ".join(starting("~", "%")),
        b"channels": b" ".join(starting("&")),
        b"selectors": [],
    }


def _dry_run(connection: Connection, user: User, call: list[bytes]) -> DoorReply:
    spec = find_command(call[0])
    if spec is None:
        return ReplyError("ERR", f"Command '{_text(call[0])}' not found")
    if refusal := spec.refusal(call):
        return refusal
    try:
        access.Guard(user, connection.server.users.areas).check(connection.db, call, spec)
    except CommandError as denied:
        return denied.reply.text.replace("this", "This", 1).encode()
    return OK


@acl("WHOAMI", 2, "Returns the user of this connection.")
def _whoami(connection: Connection, _args: list[bytes]) -> DoorReply:
    return connection.account.user.name.encode()


@acl("CAT", -2, "Returns the classes of commands, or the commands of one: ACL CAT [class].")
def _cat(_connection: Connection, args: list[bytes]) -> DoorReply:
    if len(args) == 2:
        return [title.encode() for title in access.CLASS_NAMES]
    title = _text(b" ".join(args[2:]))
    if title.lower() not in access.CLASS_NAMES:
        return ReplyError("ERR", f"Unknown category '{title}'")
    return [name.encode() for name in access.all_names() if title.lower() in access.classes_of(name)]


def _number(args: list[bytes], default: int) -> int:
    text = b" ".join(args[2:]) or b"%d" % default
    return int(text) if text.isdigit() and len(text) < 10 else -1


@acl("GENPASS", -2, "Returns a random password: ACL GENPASS [bits].")
def _genpass(_connection: Connection, args: list[bytes]) -> DoorReply:
    if not 0 < (bit_count := _number(args, 256)) <= 4096:
        return ReplyError("ERR", "ACL GENPASS argument must be the number of bits, from 1 to 4096")
    return secrets.token_hex(512)[: (bit_count + 3) // 4].encode()


@_admin("LOG", -2, "Returns what this node has refused, the newest first: ACL LOG [count | RESET].")
def _log(connection: Connection, args: list[bytes]) -> DoorReply:
    denials = connection.server.users.denials
    if b" ".join(args[2:]).upper() == b"RESET":
        denials.clear()
        return OK
    if (count := _number(args, 10)) < 0:
        return ReplyError("ERR", "value is not an integer or out of range")
    return [
        {
            b"count": denial.count,
            b"reason": reason.encode(),
            b"context": b"toplevel",
            b"object": what.encode(),
            b"username": name.encode(),
            b"age-seconds": (connection.server.clock.now() - denial.at_ns) / SECOND,
            b"client-info": f"addr={denial.address} user={name}".encode(),
        }
        for (reason, what, name), denial in islice(reversed(denials.items()), count)
    ]


@door_command("QUORATE.TRAIL", 1, "Returns the head of this node's trail of security events.", "admin noscript")
def _trail(connection: Connection, _args: list[bytes]) -> DoorReply:
    trail = connection.server.users.trail
    return trail.head.encode() if trail else ReplyError("ERR", "this node has no trail: set access.trail_key")
