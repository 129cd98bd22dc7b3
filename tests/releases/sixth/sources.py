"""Check that the data of 0.5.0 is read: `python -m tests.releases.sixth.sources verify DIRECTORY PLACE`.

Three nodes run PostgreSQL, and back up to an encrypted repository. This is their history:

    base backup, shared settings, finished and failed tasks, stage 1, failover, stage 2, base backup, stage 3, stage 4,
    a standby stops cleanly, one more row, the other nodes are killed

Each stage changes rows and a key, and ends with an archived moment. Stages 2 and 4 leave messages of Celery, Django's tasks
with a context, and tickets of both that the cluster has not seen. Stage 4 drops a table. The places are:

    opened    `backup verify`, and `backup open` of the end and between two commits of each stage
    earlier   `backup restore --before` stage 3: the first base backup, and WAL of three timelines
    latest    `backup restore`: the second base backup, and its later moments
    cluster   the stopped nodes. They also switch over and add a backup, after which the oldest stage must still open

In the last three, workers must finish all open work once. Nothing expires before 2100, and there are no certificates. The clock
must not be before the day of the release, because `backup open` refuses a time in the future.

It needs the programs of PostgreSQL 15 for a 64-bit little-endian machine, and 1 GB below TMPDIR. Under root, other users must
be able to enter TMPDIR. The key and the passwords in the archive protect nothing else.
"""

import argparse
import sys
from pathlib import Path
from typing import Any

from tests.releases.sixth.shop import (
    CELERY_QUEUE,
    DJANGO_QUEUE,
    FINISHED,
    RESULTS,
    RETRIED,
    SETTINGS,
    STAGES,
    STAGES_WITH_WORK,
    TEXT,
    orders_of,
    waiting_work,
)
from tests.releases.sixth.site import Checks, Site, rows, verify, wait_until, write_configs
from tests.releases.stored import free_hundred


def check_rows(url: str, stage: int, *, is_between: bool = False) -> Checks:
    commits = [(f"{one}{letter}",) for one in STAGES[:stage] for letter in "ab"][: -1 if is_between else None]
    yield f"commits of stage {stage}", rows(url, "SELECT name FROM commits ORDER BY 1"), commits
    yield f"orders of stage {stage}", rows(url, "SELECT n, stage, digest FROM orders ORDER BY n"), orders_of(stage)
    yield (
        f"dropped table in stage {stage}",
        rows(url, "SELECT to_regclass('dropped') IS NULL"),
        [(stage == STAGES[-1],)],
    )
    yield (
        f"effects in stage {stage}",
        rows(url, "SELECT name, text FROM effects ORDER BY 1"),
        [(one, TEXT) for one in FINISHED],
    )


def check_settings(site: Site) -> Checks:
    for name, value in SETTINGS.items():
        yield name, site.column(f"SHOW {name}"), [value]


def check_work(site: Site, db: Any, stage: int) -> Checks:
    def check_effects(what: str, names: list[str]) -> Checks:
        wait_until(lambda: set(names) <= set(site.effects()))
        wait_until(lambda: not any(one.counts().ready or one.counts().running for one in (messages, tasks)), 20)
        yield what, site.effects(), sorted(names)

    messages, tasks = db.queue(CELERY_QUEUE), db.queue(DJANGO_QUEUE)
    site.migrate()
    yield "results of Django's tasks", site.call(f"results({site.notes()['ids']})"), RESULTS
    yield "dead letters", [TEXT in one.error for one in messages.failed()], [True, True]
    with site.workers():
        yield from check_effects("waiting work", done := FINISHED + waiting_work(stage))
        mail = [
            name.split()[0]
            for name in site.column("SELECT name FROM effects WHERE name ~ '^(urgent|plain)' ORDER BY id")
        ]
        yield "priorities", mail, sorted(mail, reverse=True)
        delayed = [f"delayed {state} {one}" for state in ("offered", "new") for one in STAGES_WITH_WORK if one <= stage]
        wait_until(lambda: messages.counts().delayed == len(delayed), 20)
        yield (
            "delayed and dead",
            [(one.counts().delayed, one.counts().failed) for one in (messages, tasks)],
            [(len(delayed), 2), (1, 1)],
        )
        for queue in (messages, tasks):
            for job in list(queue.failed()):
                queue.retry(job.id)
            for job in queue.jobs("delayed").jobs:
                queue.run_now(job.id)
        yield from check_effects("delayed and dead work", done + delayed + RETRIED)
    yield "arguments and contexts", site.column("SELECT DISTINCT text FROM effects"), [TEXT]


def check_nodes(site: Site, stage: int) -> Checks:
    yield from check_rows(site.url(), stage)
    yield from check_settings(site)
    yield "a new id", site.column(f"INSERT INTO orders (n) VALUES (-1) RETURNING id > {200 * stage}"), [True]
    with site.connect() as db:
        yield "the key", db.get("stage"), b"%d" % stage
        yield from check_work(site, db, stage)


def check_past(site: Site, stage: int) -> Checks:
    with site.opened("--before", site.notes()[str(stage)]["between"]) as url:
        yield from check_rows(url, stage, is_between=True)


def check_opened(site: Site) -> Checks:
    with site.opened() as url:
        yield from check_rows(url, STAGES[-1])
    for stage in STAGES:
        yield from check_past(site, stage)
    site.backup("verify")
    site.backup("list")


def check_restore(site: Site, stage: int, count: int, *words: str) -> Checks:
    configs = write_configs(site.root / "restored", count)
    site.backup("restore", "--release-jobs", *(f"--config={config}" for config in configs), *words)
    with site.nodes("restored"):
        yield from check_nodes(site, stage)


def check_earlier(site: Site) -> Checks:
    return check_restore(site, 2, 1, "--before", site.notes()["2"]["after"])


def check_latest(site: Site) -> Checks:
    return check_restore(site, STAGES[-1], 3)


def check_cluster(site: Site) -> Checks:
    with site.nodes("cluster"):
        yield "the row that one standby lacks", site.column("SELECT n FROM last_row"), [1]
        yield from check_nodes(site, STAGES[-1])
        site.wait_for_standbys()
        effects, target = site.effects(), site.primary() % 3 + 1
        site.postgresql("switchover", target)
        yield "after a switchover", (site.primary(), site.effects()), (target, effects)
        yield from check_settings(site)
        site.wait_for_standbys()
        for node in (1, 2, 3):
            count = site.postgresql("shell", "--node", node, "app", "-Atc", "SELECT count(*) FROM effects, last_row")
            yield f"the copy of node {node}", int(count), len(effects)
        site.backup("create", *site.login)
    site.backup("verify")
    yield from check_past(site, STAGES[0])


# For each place: its checks, and the folders that it needs.
PLACES = {
    "opened": (check_opened, ("backup", "backup-key")),
    "earlier": (check_earlier, ("backup", "backup-key")),
    "latest": (check_latest, ("backup", "backup-key")),
    "cluster": (check_cluster, ("backup", "backup-key", "cluster")),
}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("action", choices=["verify"])
    parser.add_argument("directory", type=Path)
    parser.add_argument("place", choices=PLACES)
    arguments = parser.parse_args()
    check, names = PLACES[arguments.place]
    port = free_hundred()
    return verify(arguments.directory.resolve(), names, lambda copy, scratch: check(Site(copy, scratch, port)), port)


if __name__ == "__main__":
    sys.exit(main())
