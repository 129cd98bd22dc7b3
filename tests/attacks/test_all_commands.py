"""Walks over all commands, so that a new one cannot escape the permissions."""

import random
from pathlib import Path

from quorate.node.doors.resp.table import DOOR_COMMANDS
from quorate.node.store import COMMANDS, Command, CommandError, KeyValueStore, Limits, MemoryBase, User, access
from quorate.node.store.access.needs import _needs
from quorate.node.store.state.space import Space

DECISIVE = {"read", "write", "admin", "monitor", "connection", "pubsub", "scripting", "transaction"}
# They access no data and change nothing; the last ones only reply that they are not supported.
HARMLESS = """acl acl|cat acl|genpass acl|whoami quorate.keyspaces quorate.level quorate.status quorate.trace
    quorate.probe bgrewriteaof bgsave debug failover monitor psync replicaof save shutdown slaveof sync"""
WORDS = "own own own read blind other 0 1 1 -1 2 * LEFT MIN GET STORE BY STREAMS USAGE ENCODING AND REPLACE - +"


def test_every_command_has_a_class():
    names = [name for name in access.all_names() if not name.endswith("|help")]
    assert {name for name in names if not access.classes_of(name) & DECISIVE} <= set(HARMLESS.split())
    assert not [spec.name for spec in COMMANDS.values() if "admin" in spec.flags], "the store has no administrators"
    assert all(spec.is_write != spec.is_readonly for spec in COMMANDS.values())


def script_table():
    rows = {}
    for spec in [*COMMANDS.values(), *(DOOR_COMMANDS[name] for name in (b"PUBLISH", b"SPUBLISH", b"SELECT"))]:
        if not spec.name.startswith("quorate."):
            modes = dict.fromkeys(need.modes for need in _needs(spec, [spec.upper_name, *[b"1"] * 4]))
            rows.setdefault(" ".join([*sorted(access.classes_of(spec.name, 2)), *modes]), []).append(spec.name)
    return "".join(f"{head}: {' '.join(sorted(names))}\n" for head, names in sorted(rows.items()))


def test_what_the_calls_of_scripts_need_does_not_change():
    """Replicas evaluate it. Add new commands to the table; changing an old one requires a new format."""
    assert script_table() == Path(__file__).with_name("classes.txt").read_text()
    added = {name: access.classes_of(name) ^ access.classes_of(name, 2) for name in access.all_names()}
    assert {name: one for name, one in added.items() if one} == {"xgroup": {"stream"}, "xinfo": {"stream"}}, "format 3"


def test_a_user_without_rules_may_only_connect(secured):
    @secured()
    async def _(site):
        eve, allowed = await site.user(""), []
        for name in access.all_names():
            if name not in ("quit", "reset", "auth", "hello", *access.WRAPPERS):
                words = name.split("|")
                spec = (COMMANDS | DOOR_COMMANDS)[words[0].upper().encode()]
                calls = ([*map(str.encode, words), *[b"1"] * count] for count in range(12))
                if call := next((call for call in calls if spec.refusal(call) is None), None):
                    eve.error = ""
                    await eve("", *call)
                    allowed += [] if "no permissions" in eve.error else [name.removeprefix("quorate.")]
        allowed.remove("client|maint_notifications")  # redis-py sends it for every user when it connects
        assert set(allowed) <= {"acl|whoami", "keyspaces", "level", "probe", "status", "trace", "unwatch"}


def test_allowed_calls_touch_only_allowed_keys(monkeypatch):
    """Compares the declared needs with what the store does, for random calls."""
    guard = access.Guard(User("", ["+@all", "~own*", "%R~read*", "%W~blind*"]), ())
    store, rng = KeyValueStore(MemoryBase(), Limits(database_count=4, system_database=3)), random.Random(1)
    found, changed, find = [], [], Space.find
    for one in store.all_spaces:  # not the class: other stores may run in threads of this process
        monkeypatch.setattr(one, "find", lambda key, space=one: found.append((space.db, key)) or find(space, key))
    store.on_change = changed.append
    fills = [line.split() for line in (b"SET", b"RPUSH", b"SADD", b"ZADD 1", b"HSET 1", b"XADD * f")]
    for name, spec in COMMANDS.items():
        for _ in range(120):
            count = min(spec.arity_min + rng.randrange(3), spec.arity_max)
            args = [name, *rng.choices(WORDS.encode().split(), k=count - 1)]
            try:
                guard.check(0, args, spec)
            except CommandError:
                continue
            fill, *options = rng.choice(fills)
            for key, value in ((b"own", b"1"), (b"read", b"1"), (b"blind", b"secret")):
                store.proceed([Command(0, [b"DEL", key]), Command(0, [fill, key, *options, value])])
            del found[:], changed[:]
            reply = store.proceed([Command(0, args)])
            assert all(db == 3 or key.startswith((b"own", b"read", b"blind")) for db, key in found), args
            assert not any(change.key.startswith(b"read") for change in changed), args
            assert "secret" not in str([reply, store.spaces[0].table[b"own"]]), args
