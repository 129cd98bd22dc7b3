"""Check that the data of 0.6.0 is read: `python -m tests.releases.seventh.sources verify DIRECTORY PLACE`.

One node runs PostgreSQL, and backs up to an encrypted repository of format 5. This is its history:

    a live import that switches in and back, two slots, two logins, a restart that loses one slot, a base backup,
    results and half-done chords, stage 1, a crash of the server, a backup that shares its base, a second base backup,
    stage 2, delayed and revoked tasks, a shared backup, stage 3, held tickets, a restore test, the node is killed

The source of the move then gets a row that the cluster has not seen. The places are:

    opened    `backup verify`, `backup open` in each stage, also with `--base`, and the same after a prune
    earlier   `backup restore --before` stage 2: a shared backup, and WAL of two timelines
    cluster   the stopped node and the source. The move goes on, switches and finishes; the remaining slot has all changes
    latest    a `backup restore` that was interrupted while it replayed. Its move is shut, and its slots are lost
    replaced  three nodes without PostgreSQL that 0.5.0 has founded. Their plain repository has logs of both formats, and a
              notice of `--stop-old-nodes`. They refuse to start, and the restored nodes serve
    races     a project with accepted findings of format 2, and the memory of `--find-races`

In `latest` and `cluster`, a worker with the stored login must finish all open work once. It needs what the archive
of 0.5.0 needs, PostgreSQL 15.13 or later, and a clock after 2027-01-04 19:45 UTC.
"""

import argparse
import json
import os
import sys
from pathlib import Path
from typing import Any

import quorate.sync
from tests.releases.seventh.shop import ACCOUNTS, DELAYED, ENDED, LATER_RESULTS, LOCKED, READY, STAGES, STORED_RESULTS
from tests.releases.seventh.site import Site, accounts_at, add_account, is_refused
from tests.releases.sixth.shop import CELERY_QUEUE, orders_of
from tests.releases.sixth.site import Checks, output_of, rows, verify, wait_until, write_configs
from tests.releases.stored import free_hundred

# The first of 100 ports. Both sides of the move have stored the other's address, so the places with a move need these.
STORED_PORT = 28200
PLACES_WITH_A_MOVE = ("earlier", "cluster", "latest")


def check_rows(url: str, stage: int, *, is_between: bool = False) -> Checks:
    commits = [(f"{one}{letter}",) for one in STAGES[:stage] for letter in "ab"][: -1 if is_between else None]
    yield f"commits of stage {stage}", rows(url, "SELECT name FROM commits ORDER BY 1"), commits
    yield f"orders of stage {stage}", rows(url, "SELECT n, stage, digest FROM orders ORDER BY n"), orders_of(stage)
    yield f"effects in stage {stage}", sorted(rows(url, "SELECT name, text FROM effects")), sorted(ENDED.items())


def check_node(site: Site, stage: int) -> Checks:
    yield from check_rows(site.url(), stage)
    yield "the setting of a new cluster", site.column("SHOW quorate.track_statements"), ["on"]
    yield "the key", site.ask("GET", "stage"), b"%d" % stage


def check_work(site: Site) -> Checks:
    def check_effects(what: str, texts: dict[str, str], delayed_count: int) -> Checks:
        def counts() -> tuple[int, int, int, int]:
            found = messages.counts()
            return found.ready, found.running, found.delayed, found.failed

        wait_until(lambda: set(texts) <= set(site.effects()))
        wait_until(lambda: counts() == (0, 0, delayed_count, 1), 20)
        yield what, site.texts(), sorted(texts.items())
        yield f"ready, running, delayed and dead after the {what}", counts(), (0, 0, delayed_count, 1)

    site.migrate()
    yield "results", site.call(f"stored_results({site.notes()['group']!r})"), STORED_RESULTS
    with site.connect() as db, site.worker("celery,later,{mail}"):
        messages = db.queue(CELERY_QUEUE)
        yield from check_effects("waiting work", READY, 4)
        for job in messages.jobs("delayed").jobs:
            messages.run_now(job.id)
        yield from check_effects("delayed work", DELAYED, 0)
    yield "results of the chord and the revoked tasks", site.call("later_results()"), LATER_RESULTS


def check_slots(site: Site, what: str, expected: dict[str, tuple[bool, bool]]) -> Checks:
    wait_until(lambda: site.slots() == expected, 20)
    yield what, site.slots(), expected


def check_opened(site: Site) -> Checks:
    def check_past(stage: int, *words: str) -> Checks:
        with site.opened("--before", site.notes()[str(stage)]["between"], *words) as url:
            yield from check_rows(url, stage, is_between=True)

    site.backup("verify")
    site.backup("list")
    for stage in STAGES:
        yield from check_past(stage)
    yield from check_past(STAGES[-1], f"--base={site.notes()['shared']}")
    yield "a prune removes backups", "removed: 0" in site.backup("prune", "--keep=1s"), False
    site.backup("verify")
    with site.opened() as url:
        yield from check_rows(url, STAGES[-1])


def check_earlier(site: Site) -> Checks:
    [config] = write_configs(site.root / "restored", 1)
    site.backup("restore", "--release-jobs", f"--config={config}", "--before", site.notes()["earlier"])
    with site.nodes("restored"):
        yield from check_node(site, 1)


def check_latest(site: Site) -> Checks:
    site.backup("restore", "--release-jobs", f"--config={site.root / 'restored/node-1.toml'}")
    with site.nodes("restored"):
        yield from check_node(site, STAGES[-1])
        yield from check_slots(site, "slots after a restore", {"kept": (False, True), "lost": (False, True)})
        yield (
            "the restored side of the move",
            (accounts_at(site.moved_url), add_account(site.moved_url, "new")),
            (ACCOUNTS[:3], False),
        )
        site.move("force-finish", "--source-is-stopped")
        yield (
            "after its forced end",
            (add_account(site.moved_url, "new"), accounts_at(site.moved_url)),
            (True, [*ACCOUNTS[:3], "new"]),
        )
        yield from check_work(site)


def check_move(site: Site) -> Checks:
    wait_until(lambda: accounts_at(site.moved_url) == ACCOUNTS, 60)
    yield (
        "the cluster follows the source",
        (accounts_at(site.moved_url), add_account(site.moved_url, "new")),
        (ACCOUNTS, False),
    )
    site.move("switch", "--pause-limit=60")
    yield (
        "the sides after a switch",
        [add_account(url, "new") for url in (site.source_url, site.moved_url)],
        [False, True],
    )
    wait_until(lambda: "new" in accounts_at(site.source_url), 60)
    yield "the source follows the cluster", accounts_at(site.source_url), [*ACCOUNTS, "new"]
    site.move("status")
    site.move("finish")
    traces = (
        "SELECT subname FROM pg_subscription UNION SELECT slot_name FROM pg_replication_slots WHERE database = 'moved'"
    )
    yield "traces of the move", [rows(url, traces) for url in (site.source_url, site.moved_url)], [[], []]


def check_cluster(site: Site) -> Checks:
    with site.source(), site.nodes("cluster"):
        yield from check_node(site, STAGES[-1])
        yield from check_slots(site, "slots", {"kept": (True, False), "lost": (False, True)})
        changes = site.as_superuser(
            "SELECT data FROM pg_logical_slot_get_changes('kept', NULL, NULL) WHERE data ~ '^table public.commits'"
        )
        yield (
            "changes in the slot",
            [line.split("'")[1] for line in changes],
            [f"{one}{letter}" for one in STAGES for letter in "ab"],
        )
        site.postgresql("slots", "--forget=lost")
        yield from check_slots(site, "slots after the acknowledgement", {"kept": (True, False)})
        site.postgresql("reader", "app")  # it refuses a role that it does not recognize
        reader = f"postgresql://app_reader:{site.notes()['reader']}@127.0.0.1:{site.port + 61}/app"
        yield from check_rows(reader, STAGES[-1])
        yield from check_move(site)
        yield from check_work(site)
    site.backup("verify")
    with site.opened() as url:  # at its new path the node is a copy, which must leave the stored history alone
        yield from check_rows(url, STAGES[-1])


def check_replaced(site: Site) -> Checks:
    def check_keys(what: str, ask: Any, releases: list[bytes]) -> Checks:
        yield what, (ask("GET", "release"), ask("LRANGE", "releases", "0", "-1")), (releases[-1], releases)

    both, repository = [b"0.5.0", b"0.6.0"], site.root / "replaced-backup"
    output_of(["quorate", "backup", "verify", repository])
    for releases, words in ((both[:1], ["--before", site.notes()["before the upgrade"]]), (both, [])):
        store = site.scratch / f"store-{len(releases)}"
        output_of(["quorate", "backup", "restore", repository, "--embedded", "--dir", store, *words])
        with quorate.sync.open(str(store)) as db:
            yield from check_keys(f"a restore with the log of {releases}", db.execute, releases)
    yield "the notice stops an old node", is_refused(site, 3), True
    repository.rename(site.scratch / "unreachable")
    yield "a stored verdict stops an old node", is_refused(site, 1), True
    with site.key_nodes("successor", (1, 3)):
        yield from check_keys("the restored nodes", site.ask, both)
        yield "they stop an old node", is_refused(site, 2), True
    for verdict in list(site.root.glob("replaced/*/replaced-by-*[0-9]")):
        verdict.rename(f"{verdict}.ignored")
    with site.key_nodes("replaced"):
        yield from check_keys("the old nodes, after an operator has chosen them", site.ask, both)


def check_races(site: Site) -> Checks:
    yield "both accepted findings", site.find_races(), (0, [])
    views = site.root / "races/app/views.py"
    views.write_text(views.read_text().replace(LOCKED, "Account.objects"))
    status, lines = site.find_races()
    yield (
        "a new race in a remembered operation of the accepted route",
        (status, ["balance" in line for line in lines]),
        (1, [True]),
    )


# For each place: its checks, and the folders that it needs.
PLACES = {
    "opened": (check_opened, ("backup", "backup-key")),
    "earlier": (check_earlier, ("backup", "backup-key")),
    "cluster": (check_cluster, ("backup", "backup-key", "cluster", "source")),
    "latest": (check_latest, ("backup", "backup-key", "restored")),
    "replaced": (check_replaced, ("replaced", "replaced-backup", "successor")),
    "races": (check_races, ("races",)),
}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("action", choices=["verify"])
    parser.add_argument("directory", type=Path)
    parser.add_argument("place", choices=PLACES)
    arguments = parser.parse_args()
    check, names = PLACES[arguments.place]
    port = STORED_PORT if arguments.place in PLACES_WITH_A_MOVE else free_hundred()
    os.environ["STORED_LOGIN"] = json.loads((arguments.directory / "notes.json").read_text())["login"]
    return verify(arguments.directory.resolve(), names, lambda copy, scratch: check(Site(copy, scratch, port)), port)


if __name__ == "__main__":
    sys.exit(main())
