"""Parked commands. Each script uses more keys than run in one piece, and the log has only its steps, not its effects."""

import re
import threading
import time
from typing import Any
from urllib.request import urlopen

from tests.releases.fifth.common import Site, admin, error_of, require
from tests.releases.stored import PHASES, Checks

KEY_COUNT = 4500
SCRIPT = """local sum = 0
for n = 1, tonumber(ARGV[2]) do sum = sum + redis.call('INCRBY', ARGV[1] .. n, n) end
redis.call('RPUSH', ARGV[1] .. 'sums', sum)
while ARGV[3] do redis.call('INCR', ARGV[1] .. 'turns') end
return sum"""
SUM = KEY_COUNT * (KEY_COUNT + 1) // 2


def run_long(db: Any, prefix: str) -> int:
    """Return the result of the script. On a busy machine it outlasts its request."""
    count = db.execute("LLEN", f"{prefix}sums")
    error_of(db.execute, "EVAL", SCRIPT, 0, prefix, KEY_COUNT)
    require(lambda: db.execute("LLEN", f"{prefix}sums") > count)
    return int(db.execute("LINDEX", f"{prefix}sums", -1))


def write_parked(site: Site) -> None:
    assert run_long(site.db, f"parked-{site.phase}:") == SUM


def check_parked(site: Site) -> Checks:
    db, prefix = site.db, f"parked-{site.phase}:"
    values = [db.execute("MGET", *(f"{prefix}{n + 1}" for n in range(at, at + 900))) for at in range(0, KEY_COUNT, 900)]
    yield (
        "keys of a long script",
        [value for page in values for value in page],
        [b"%d" % (n + 1) for n in range(KEY_COUNT)],
    )
    yield "it ran once", db.execute("LRANGE", f"{prefix}sums", 0, -1), [b"%d" % SUM]
    for name in ("killed", "cut-off") if site.port else ():  # no key may be written, or stay reserved
        yield f"a script that was {name}", db.execute("INCR", f"{name}-{site.phase}:1"), 1
    if site.phase == PHASES[1]:
        yield "a new long script", run_long(db, prefix), 2 * SUM


def park_endless(site: Site, name: str) -> None:
    """Return while a script that never ends has reserved its keys."""
    arguments = (admin(site.port).eval, SCRIPT, 0, f"{name}-{site.phase}:", KEY_COUNT, "endless")
    threading.Thread(target=error_of, args=arguments, daemon=True).start()

    def is_parked() -> bool:
        return bool(re.search(rb"quorate_long_command_seconds\S* (?!0(\.0*)?\n)", urlopen(address).read()))

    address = f"http://127.0.0.1:{site.port + 21}/metrics"
    require(is_parked)
    time.sleep(3)
