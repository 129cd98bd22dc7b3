"""The three ways in which a database moves. Each runs the product's code, without more nodes than that needs."""

import contextlib
import os
import tempfile
from pathlib import Path

from msgspec.structs import replace

from quorate.base.env import parse_address
from quorate.kernel.errors import Refused, UsageError
from quorate.node.process.config_file import load_config
from quorate.postgresql import search_columns
from quorate.postgresql.imports.clients import Clients
from quorate.postgresql.imports.copy import Import
from quorate.postgresql.imports.source import read_facts, source_at
from quorate.postgresql.imports.staging import Staging
from quorate.postgresql.session import Session
from quorate.postgresql.supervisor.conversion import Converter
from quorate.postgresql.supervisor.home import Home
from tests.contract.drill.postgresql_rig import LocalNode
from tests.contract.moves.scenarios import OWNER, SUPERUSER, UNLOGGED
from tests.contract.moves.servers import SETTINGS, Side, create_data, installation, running
from tests.contract.moves.verdicts import LOST_CHANGES, UNEXPLAINED, Judge
from tests.contract.supervisor.rig import wait_until
from tests.contract.supervisor.test_backups import PASSWORD, Original

# The options of the command with which a user accepts a refusal's finding, and their names in `Import`.
_CONSENTS = {"--bypass-row-security": "may_bypass_row_security", "--stale-search": "may_have_stale_search"}
_NEWS = "CREATE SCHEMA feed; CREATE TABLE feed.news (n int)"


def run(move, scenario):
    """Return the examples of each kind of fault."""
    with tempfile.TemporaryDirectory(prefix="quorate-move-") as name, contextlib.ExitStack() as stack:
        folder = Path(name)
        folder.chmod(0o755)
        judge = MOVES[move](scenario, folder, stack)
        judge.check_source()
        return dict(judge.found)


def _installed(*, wants_newer):
    return installation(is_newer=wants_newer and "NEWER_POSTGRESQL" in os.environ)


def _filled(scenario, source, folder, programs):
    (folder / "tablespace").mkdir()
    programs.give(folder / "tablespace")
    judge = Judge(scenario, source)
    judge.fill_source(folder / "tablespace")
    return judge


def _import(scenario, folder, stack):
    def start(name, settings, *, wants_newer):
        version, programs = _installed(wants_newer=wants_newer)
        side = stack.enter_context(running(programs, create_data(folder / name, version, programs), settings))
        return side, programs, Clients(programs.directory, version)

    source, programs, _ = start("source", scenario.settings, wants_newer=scenario.is_source_newer)
    copy, _, clients = start("copy", scenario.cluster_settings, wants_newer=scenario.is_target_newer)
    judge = _filled(scenario, source, folder, programs)
    for database in scenario.databases:
        if _has_imported(judge, database, clients, copy):
            judge.check_copy(copy, database)
    return judge


def _has_imported(judge, database, clients, copy):
    place, name, consents = source_at(judge.source.url(database, OWNER)), database.name, {}
    while True:
        facts = read_facts(clients, place)
        if database.locale == "en_US.UTF-8":
            facts = replace(facts, database=replace(facts.database, datcollate=database.locale))
        staging = Staging(copy.own_login(), "", database=name, owner=name)
        try:
            password = Import(clients, place, facts, staging, judge.printed[name].append, **consents).run()
        except Refused as refusal:
            staging.close()
            asked = [word for option, word in _CONSENTS.items() if option in str(refusal) and word not in consents]
            consents |= dict.fromkeys(asked, True)
            if not asked and not judge.remove_obstacle([database], str(refusal)):
                return False
        else:
            copy.new_logins[name] = name, password
            return True


class _SameCollations(Converter):
    """If two versions have different libraries of ICU, all indexes are rebuilt, which would hide a missed one."""

    def _collations(self, _database):
        return ""


class _Feed:
    """A publisher that goes on writing while its subscriber is converted."""

    def __init__(self, publisher, source, database):
        self._publisher, self._database, self._count = publisher, database, 0
        with publisher.administer() as sql:
            sql.execute(f"{_NEWS}; CREATE PUBLICATION news FOR TABLE feed.news")
        with source.connect(database, SUPERUSER) as sql:
            sql.execute(_NEWS)
            sql.execute(f"CREATE SUBSCRIPTION feed CONNECTION '{publisher.superuser_url()}' PUBLICATION news")
            wait_until(lambda: sql.execute("SELECT FROM pg_subscription_rel WHERE srsubstate = 'r'").rowcount)
        database.obstacles["the subscriptions feed are enabled"] = "ALTER SUBSCRIPTION feed DISABLE"
        self.publish(source)

    def publish(self, subscriber):
        """Write a row. Unless the subscription is disabled, wait until it has confirmed the row."""
        self._count += 1
        with self._publisher.administer() as sql, subscriber.administer() as server:
            sql.execute("INSERT INTO feed.news VALUES (%s)", [self._count])
            [lsn] = sql.execute("SELECT pg_current_wal_lsn()").fetchone()
            if server.execute("SELECT FROM pg_subscription WHERE subenabled").rowcount:
                confirmed = "SELECT FROM pg_replication_slots WHERE confirmed_flush_lsn >= %s"
                wait_until(lambda: sql.execute(confirmed, [lsn]).rowcount, "the confirmation of a row")

    def check(self, judge, copy):
        """Enable the subscription of the copy, as the manual says."""
        with judge.source.connect(self._database, SUPERUSER) as old, copy.connect(self._database, SUPERUSER) as new:
            old.execute("ALTER SUBSCRIPTION feed DISABLE")
            wait_until(lambda: not old.execute("SELECT FROM pg_stat_subscription WHERE pid IS NOT NULL").rowcount)
            new.execute("ALTER SUBSCRIPTION feed ENABLE")
            self.publish(copy)
            numbers = [number for (number,) in new.execute("SELECT n FROM feed.news ORDER BY n")]
            if numbers != list(range(1, self._count + 1)):
                judge.found[LOST_CHANGES].append(f"of {self._count} rows, the copy has {numbers}")
            new.execute("DROP SUBSCRIPTION feed")


def _upgrade(scenario, folder, stack):
    (version, new), (former_version, old) = installation(is_newer=True), installation(is_newer=False)
    data = create_data(folder / "source", former_version, old)
    Home(data.parent, is_read_only=True).forbid_tablespaces()
    source = stack.enter_context(running(old, data, scenario.settings))
    judge, feed = _filled(scenario, source, folder, old), None
    if scenario.has_subscription:
        publisher = stack.enter_context(running(old, create_data(folder / "publisher", former_version, old), {}))
        feed = _Feed(publisher, source, scenario.databases[0])
    _note_search_columns(judge, former_version, version)

    kind = _SameCollations if scenario.has_same_icu else Converter
    settings = {"max_connections": "10", "max_prepared_transactions": SETTINGS["max_prepared_transactions"]}
    for attempt in range(1 + sum(len(database.obstacles) for database in scenario.databases)):
        converter = kind(folder / f"attempt-{attempt}", old, new, settings, lambda: True)
        try:
            converter.run(source.superuser_url(), version)
            break
        except UsageError as refusal:
            if not judge.remove_obstacle(scenario.databases, str(refusal)):
                return judge
    if feed:
        feed.publish(source)
    copy = stack.enter_context(running(new, converter.result, scenario.settings))
    if feed:
        feed.check(judge, copy)
    for database in scenario.databases:
        judge.printed[database.name].append(UNLOGGED)
        judge.check_copy(copy, database)
    return judge


def _note_search_columns(judge, former_version, version):
    """Ask what `quorate postgresql upgrade` asks before a conversion."""
    if not former_version < search_columns.FIRST_VERSION <= version:
        return
    with Session(judge.source.own_login(), 60) as session:
        names = search_columns.affected_databases(session)
    for name in names:
        with Session(judge.source.own_login(name), 60) as session:
            judge.printed[name] += [column.name for column in search_columns.affected_columns(session)]


@contextlib.contextmanager
def _serving(node):
    with node.running():
        address = parse_address(load_config(node.config).postgresql.server, "the server")
        yield Side(address, node.ask(b"POSTGRESQL", b"LOGIN").decode())


def _allow_prepared_transactions(node):
    setting = f'max_prepared_transactions = "{SETTINGS["max_prepared_transactions"]}"'
    node.config.write_text(node.config.read_text().replace("settings = {", f"settings = {{ {setting},"))


def _restore(scenario, folder, stack):
    _version, programs = _installed(wants_newer=scenario.is_target_newer)
    original, restored = Original(folder, programs, test_every=""), LocalNode(folder, programs, PASSWORD)
    for node in (original.node, restored):
        _allow_prepared_transactions(node)
    source = stack.enter_context(_serving(original.node))
    original.until("with PostgreSQL")
    judge = _filled(scenario, source, folder, programs)
    try:
        if scenario.has_late_base:
            original.backup("create")
        original.archived_us()
        original.backup("test")
        original.backup("restore", "--skip-ids", scenario.skipped_count, "--config", restored.config)
    except AssertionError as failure:  # of a command, with its output
        judge.found[UNEXPLAINED].append(str(failure))
        return judge
    with _serving(restored) as copy:
        for database in scenario.databases:
            judge.printed[database.name].append(UNLOGGED)
            judge.check_copy(copy, database, skipped_count=scenario.skipped_count)
    return judge


MOVES = {"import": _import, "upgrade": _upgrade, "restore": _restore}
