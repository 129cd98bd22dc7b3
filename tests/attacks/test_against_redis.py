"""Rules mean the same as in Redis 7.0, except for the differences that docs/operations/security.md lists."""

from itertools import product

import pytest
from redis import Redis

from quorate.node.doors.resp.table import find_command
from quorate.node.store import CommandError, User, access
from tests.attacks.test_all_commands import HARMLESS
from tests.contract import test_store_against_redis as compared

pytestmark = pytest.mark.real
redis = compared.redis

OTHER_CLASSES = "client|no-evict function|flush function|load pubsub|help wait"
STRICTER = """dbsize exists flushall flushdb hexists hlen hstrlen keys llen randomkey scan scard sismember strlen touch type
    watch xautoclaim xclaim xlen xread xreadgroup zcard"""


def test_classes_have_the_same_commands(redis):
    with Redis(unix_socket_path=str(redis), decode_responses=True) as client:
        theirs = {title: set(client.acl_cat(title)) for title in client.acl_cat()}
    known = theirs.pop("fast") | theirs.pop("slow")
    containers = {name.partition("|")[0] for name in known if "|" in name}
    for name in known.intersection(access.all_names()).difference(containers, HARMLESS.split(), OTHER_CLASSES.split()):
        expected = {title for title in theirs if name in theirs[title]}
        if "admin" in expected:
            expected.discard("connection")
        assert access.classes_of(name) & theirs.keys() == expected, name
    for name in ("xgroup", "xinfo", "object"):  # rules cannot name their subcommands
        for subcommand in (one for one in known if one.startswith(f"{name}|") and one != f"{name}|help"):
            expected = {title for title in theirs if subcommand in theirs[title]}
            assert access.classes_of(name) & theirs.keys() == expected, subcommand


def test_calls_get_the_same_verdict(redis):
    rules = ["+@all", "%R~r", "%W~w", "~b", "&b"]
    guard, looser, stricter = access.Guard(User("u", rules), ()), set(), set()
    with compared.Peer(redis, 2) as peer:
        peer.call([b"ACL", b"SETUSER", b"u", *map(str.encode, rules)])
        for spec in filter(None, (find_command(name.encode()) for name in access.all_names())):
            for first, other in product([b"r", b"w", b"b", b"x"], repeat=2):
                args = [spec.upper_name, first, *[other] * 9][: spec.arity_min + (spec.arity < 0)]
                if spec.count_at:
                    args[spec.count_at] = b"1"
                theirs = peer.call([b"ACL", b"DRYRUN", b"u", *args])
                try:
                    guard.check(0, args, spec)
                    looser |= {spec.name} if "no permissions" in str(theirs) else set()
                except CommandError:
                    stricter |= {spec.name} if "OK" in str(theirs) else set()
    assert (looser, stricter) == (set(), set(STRICTER.split()))
