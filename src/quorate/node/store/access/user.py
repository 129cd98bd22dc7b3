"""A user: the result of a list of rules in the syntax of Redis's ACL SETUSER. See docs/operations/security.md."""

import re
from collections.abc import Iterable
from functools import cached_property
from typing import Final, NamedTuple

from quorate.base.common.keys import prefix_end
from quorate.kernel import FORMAT
from quorate.kernel.errors import Refused
from quorate.node.store.access.classes import CLASS_NAMES, classes_of
from quorate.node.store.command import COMMANDS
from quorate.node.store.glob import PATTERN_BYTES_MAX, Glob

NO_PASSWORD: Final = "nopass"
RULE_COUNT_MAX: Final = 256
PASSWORD_COUNT_MAX: Final = 4

_KEYS: Final = re.compile(r"(?:%(R|W|RW|WR)(?:@([\w.-]*))?)?~(.*)", re.IGNORECASE)
_HASH: Final = re.compile(r"[0-9a-f]{64}|scrypt:[0-9a-f]{32}:[0-9a-f]{64}")
_ALIASES: Final = {
    "allkeys": "~*",
    "allchannels": "&*",
    "allcommands": "+@all",
    "nocommands": "-@all",
    "reset": "off resetpass resetkeys resetchannels resetscripts -@all maxconnections=0 maxrate=0",
    "sanitize-payload": "",
    "skip-sanitize-payload": "",
    "clearselectors": "",
}
_SERVICES: Final = {
    "queue": "~quorate:queues:{NAME} ~quorate:queue:{NAME}:*",
    "workflow": "~quorate:workflow:{workflow.NAME}:* queue=workflow.NAME",
    "database": "~quorate:sql:{NAME}:*",
    "bucket": "~quorate:objects:{NAME}:*",
    "stream": "~quorate:stream:{NAME}:*",
    "service": "~quorate:service:{NAME}:* ~quorate:release:{NAME}*",
}


class _Grant(NamedTuple):
    # "R", "W" or "RW".
    modes: str
    # None: all keyspaces; "": the keys outside of declared keyspaces.
    keyspace: str | None
    glob: Glob

    def covers(self, start: bytes, end: bytes | None) -> bool:
        if end is None or end == start + b"\0":
            return self.glob.matches_cheaply(start)
        limit = prefix_end(self.glob.prefix)
        return self.glob.is_prefix and self.glob.matches(start) and (limit is None or b"" < end <= limit)


class User:
    """Immutable. Without rules, a user is disabled and may do nothing.

    Raises:
        Refused: A rule is invalid. The message omits it, because it may be a mistyped password.

    Example:
        >>> user = User("ann", ["+@read", "-keys", "%R~shop:*"])
        >>> user.may_run("get"), user.may_run("keys"), user.may("R", b"shop:1"), user.may("W", b"shop:1")
        (True, False, True, False)
    """

    def __init__(self, name: str, rules: Iterable[str] = (), *, store_format: int = FORMAT) -> None:
        self.name = name
        self._store_format = store_format
        self.is_enabled = False
        # Hashes of passwords, or only NO_PASSWORD.
        self.hashes: list[str] = []
        # Command or @class → whether it is allowed. The last one that matches decides.
        self.commands = {"@all": False}
        self.keys: dict[str, _Grant] = {}
        self.channels: dict[str, Glob] = {}
        # If not empty, the only scripts that the user may load and run.
        self.scripts: dict[str, None] = {}
        # On each node; 0: no limit.
        self.limits = {"maxconnections": 0, "maxrate": 0}
        self._verdicts: dict[str, bool] = {}
        for rule in rules:
            self._apply(rule)
        if len(self.permissions) > RULE_COUNT_MAX or len(self.hashes) > PASSWORD_COUNT_MAX:
            raise Refused(f"a user may have {RULE_COUNT_MAX} rules and {PASSWORD_COUNT_MAX} passwords; remove some")

    def _apply(self, rule: str) -> None:
        if not rule.isprintable() or " " in rule or len(rule.encode()) > PATTERN_BYTES_MAX:
            raise Refused(f"Syntax error: a rule is printable text of at most {PATTERN_BYTES_MAX} bytes without spaces")
        word, (setting, _, value) = rule.lower(), rule.partition("=")
        resets = {"resetkeys": self.keys, "resetchannels": self.channels, "resetscripts": self.scripts}
        if word in _ALIASES or (setting in _SERVICES and re.fullmatch(r"[^*?\[\\{}]+", value)):
            for part in (_ALIASES[word] if word in _ALIASES else _SERVICES[setting].replace("NAME", value)).split():
                self._apply(part)
            if setting == "workflow" and self._store_format >= 7:  # the queues of its versions and limits
                self._apply(f"~quorate:queues:{{workflow.{value}}}{{*")
                self._apply(f"~quorate:queue:{{workflow.{value}}}{{*")
        elif word in ("on", "off"):
            self.is_enabled = word == "on"
        elif word in (NO_PASSWORD, "resetpass"):
            self.hashes = [word] if word == NO_PASSWORD else []
        elif word in resets:
            resets[word].clear()  # type: ignore[attr-defined]
        elif rule.startswith(("#", "!")):
            self._change_password(rule[1:], is_added=rule[0] == "#")
        elif rule.startswith(("+", "-")):
            self._change_command(word[1:], is_allowed=rule[0] == "+")
        elif rule.startswith("&"):
            self.channels[rule] = Glob(rule[1:].encode())
        elif found := _KEYS.fullmatch(rule):
            self.keys[rule] = _Grant("".join(sorted((found[1] or "RW").upper())), found[2], Glob(found[3].encode()))
        elif re.fullmatch(r"script=[0-9a-f]{40}", word):
            self.scripts[word] = None
        elif setting in self.limits and re.fullmatch(r"[0-9]{1,9}", value):
            self.limits[setting] = int(value)
        else:
            raise Refused("Syntax error: use rules such as on, >password, +@read and ~app:*, without selectors")

    def _change_password(self, digest: str, *, is_added: bool) -> None:
        if not _HASH.fullmatch(digest):
            raise Refused(
                "The password hash must come from `quorate security users hash`, or be SHA-256 in lowercase hex"
            )
        if not is_added and digest not in self.hashes:
            raise Refused("The password you are trying to remove from the user does not exist")
        self.hashes = [old for old in self.hashes if old not in (digest, NO_PASSWORD)] + [digest] * is_added

    def _change_command(self, name: str, *, is_allowed: bool) -> None:
        if name == "@all":
            self.commands.clear()
        elif name.startswith("@") and name[1:] not in CLASS_NAMES:
            raise Refused("Unknown command or category name in ACL; see ACL CAT")
        self.commands.pop(name, None)
        self.commands[name] = is_allowed

    @cached_property
    def permissions(self) -> tuple[str, ...]:
        """The rules about keys, channels, scripts and commands."""
        commands = ["-+"[is_allowed] + name for name, is_allowed in self.commands.items()]
        return (*self.keys, *(self.channels or ["resetchannels"]), *self.scripts, *commands)

    def rules(self) -> list[str]:
        """Return rules that create this user."""
        passwords = [digest if digest == NO_PASSWORD else f"#{digest}" for digest in self.hashes]
        limits = [f"{name}={value}" for name, value in self.limits.items() if value]
        return ["on" if self.is_enabled else "off", *passwords, *self.permissions, *limits]

    def may_run(self, name: str) -> bool:
        """Return whether a command or subcommand is allowed."""
        if name not in self._verdicts:
            classes = classes_of(name, self._store_format)
            labels = {name, name.partition("|")[0], "@all", *(f"@{title}" for title in classes)}
            self._verdicts[name] = next(self.commands[label] for label in reversed(self.commands) if label in labels)
        return self._verdicts[name]

    def may(self, modes: str, key: bytes, end: bytes | None = None, keyspace: str | None = "") -> bool:
        """Return whether the user may read ("R"), write ("W") or do both ("RW").

        Args:
            modes: one rule must grant all of them, as in Redis.
            key: with the prefix of its keyspace.
            end: if given, all keys from `key` up to this one are meant; b"": no upper bound.
            keyspace: "" for keys outside of declared keyspaces; None if they may be in any.
        """
        return any(
            modes in grant.modes and grant.keyspace in (None, keyspace) and grant.covers(key, end)
            for grant in self.keys.values()
        )

    def may_use_channel(self, name: bytes, *, is_pattern: bool = False) -> bool:
        """Return whether a channel is allowed. A pattern must be equal to an allowed one, as in Redis."""
        if is_pattern:
            return any(rule.encode() in (b"&*", b"&" + name) for rule in self.channels)
        return any(glob.matches_cheaply(name) for glob in self.channels.values())

    @cached_property
    def has_all_keys(self) -> bool:
        """Whether the user may read and write every key."""
        return self.may("RW", b"", b"", None)

    @cached_property
    def is_unrestricted(self) -> bool:
        """Whether every call to the store is allowed, so that none has to be examined."""
        parts = [name for name in self.commands if name.startswith(("script|", "quorate.ranges|"))]
        names = ["select", "publish", "spublish", "quorate.ranges|read", "quorate.ranges|write", "script|load", *parts]
        has_commands = all(map(self.may_run, (*names, *(spec.name for spec in COMMANDS.values()))))
        return self.has_all_keys and "&*" in self.channels and not self.scripts and has_commands
