"""Read-write locks and barriers, whose holders die. Each start of the cluster begins their leases again."""

import threading
import time
from typing import Any

from tests.releases.fifth.common import Site, error_of, require
from tests.releases.stored import Checks

HELD: list[object] = []


def write_locks(site: Site) -> None:
    db, p = site.db, site.phase

    def enter(block: Any) -> None:
        HELD.append((block, held := block.__enter__()))
        tokens.append(held.fencing_token)

    def in_background(block: Any) -> None:
        threading.Thread(target=error_of, args=(enter, block), daemon=True).start()

    tokens: list[int] = []
    for name in ("read", "read", "awaited"):
        enter(db.read_lock(f"{name}-{p}", lease="1d"))
    enter(db.write_lock(f"written-{p}", lease="1d"))
    with db.write_lock(f"free-{p}") as held:
        db.put(f"token-{p}", held.fencing_token)
    in_background(db.write_lock(f"awaited-{p}", lease="1d"))
    in_background(db.barrier(f"half-{p}", 2, lease="1d"))
    require(lambda: try_lock(db.read_lock(f"awaited-{p}", wait=False)) == "Conflict")
    time.sleep(3)


def try_lock(block: Any) -> str | None:
    def use() -> None:
        with block:
            pass

    return error_of(use)


def check_locks(site: Site) -> Checks:
    db, p = site.db, site.phase
    expected = {
        "read": (None, "Conflict"),
        "written": ("Conflict",) * 2,
        "awaited": ("Conflict",) * 2,
        "free": (None, None),
    }
    for name, outcomes in expected.items():
        found = tuple(try_lock(kind(f"{name}-{p}", wait=False)) for kind in (db.read_lock, db.write_lock))
        yield f"a reader and a writer of the lock {name}", found, outcomes
    yield "a plain lock with that name", try_lock(db.lock(f"read-{p}", wait=False)), "Refused"
    with db.write_lock(f"free-{p}") as held:
        yield "tokens grow", held.fencing_token > db.get(f"token-{p}", int), True

    def pass_barrier() -> None:
        with db.barrier(f"half-{p}", 2, timeout=30):
            raise InterruptedError  # leaves at once; the dead member never does

    yield "the waiting member of a barrier counts", error_of(pass_barrier), "InterruptedError"
