"""Projects with tenants, several databases, roles and other deployments."""

import contextlib
import io
import unittest
from datetime import timedelta
from unittest import mock

import msgspec
from cases import calls, finished, notes, setUpModule, swept, tasks, unoffered, until  # noqa: F401  (workers)
from django.core import checks
from django.core.management import call_command
from django.db import OperationalError, connection, connections, router, transaction
from django.utils import timezone
from shop import note, plain, sql, task, write

import quorate.django
from quorate import UsageError
from quorate.django import exactly_once
from quorate.django.tasks import task_options, with_options
from quorate.django.tasks.framework import TaskResultDoesNotExist
from quorate.services import tickets
from quorate.services.tickets import gates, jobs

TABLES = ("quorate_tickets", "quorate_receipts", "quorate_binding")
SOURCE = tickets.source_named("default")
RECORD_DURABILITY = """CREATE FUNCTION record_durability() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    INSERT INTO notes (text) VALUES (TG_TABLE_NAME || ' ' || current_setting('synchronous_commit')); RETURN NULL; END $$;
    CREATE CONSTRAINT TRIGGER durability AFTER INSERT ON quorate_tickets INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION record_durability();
    CREATE CONSTRAINT TRIGGER durability AFTER INSERT ON quorate_receipts INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION record_durability()"""
END_SESSIONS = (
    "SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity WHERE datname = %s AND pid <> pg_backend_pid()"
)


@task
@exactly_once
def in_schema(schema):
    sql(f'SET LOCAL search_path = "{schema}", public')
    note(schema)


@task
@exactly_once
def lose_connection(statement):
    calls.append(1)
    sql(statement)
    until(lambda: not sql("SELECT 1 FROM pg_stat_activity WHERE state = 'idle in transaction'", using="other"))
    note("never")


@task
@task_options(databases=["other"])
def read_other():
    calls.append(1)
    return sql("SELECT 1", using="other")


@task
@exactly_once
def time_out_beside_the_replica():
    calls.append(1)
    with contextlib.suppress(OperationalError):
        sql("SELECT 1", using="replica")
    sql("SET LOCAL statement_timeout = 1; SELECT 1")
    sql("SELECT pg_sleep(60)")


@task
def report():
    calls.append("report")


@task
@task_options(databases=[])
def watchdog():
    calls.append("watchdog")


@task
def read_routed():
    return sql("SELECT pg_sleep(0.05)", using="routed")


@task
@exactly_once(using="other")
def write_other():
    note("written", "other")


@contextlib.contextmanager
def rolled_back(using=None):
    with contextlib.suppress(KeyError), transaction.atomic(using):
        yield
        raise KeyError


@contextlib.contextmanager
def outage_of_other():
    name = connections["other"].settings_dict["NAME"]
    connections["other"].close()
    sql(f"ALTER DATABASE {name} ALLOW_CONNECTIONS false")
    try:
        sql(END_SESSIONS, name)
        yield
    finally:
        sql(f"ALTER DATABASE {name} ALLOW_CONNECTIONS true")


def command(*arguments):
    call_command("quorate_tickets", *arguments, stdout=(output := io.StringIO()))
    return output.getvalue()


def own_checks():
    return [found for found in checks.run_checks() if found.id.startswith("quorate.")]


class Layouts(unittest.TestCase):
    def setUp(self):
        for alias in ("default", "other"):
            sql("DELETE FROM notes; DELETE FROM quorate_tickets", using=alias)
        calls.clear()
        tickets.warn_once.cache_clear()

    def add_schema(self, name):
        """Make empty tables, as `migrate` does for a tenant."""
        quoted = tickets.statements.quote(name)
        sql(f"CREATE SCHEMA {quoted}")
        self.addCleanup(sql, f"DROP SCHEMA {quoted} CASCADE")
        for table in TABLES:
            sql(f"CREATE TABLE {quoted}.{table} (LIKE {table} INCLUDING ALL)")
        sql(f"INSERT INTO {quoted}.quorate_binding VALUES (1, 'tenant', '', '', '')")

    def move_tickets(self, schema):
        quoted = tickets.statements.quote(schema)
        sql(f"INSERT INTO {quoted}.quorate_tickets TABLE public.quorate_tickets; DELETE FROM public.quorate_tickets")

    # Schemas.

    def test_tenants_share_the_tables_that_a_new_connection_finds(self):
        self.add_schema("bakery")
        SOURCE.forget_probes()
        with unoffered(), transaction.atomic():
            sql("SET LOCAL search_path = bakery, public")
            result = in_schema.enqueue("bakery")
        assert "1 new" in command()
        assert finished(result).status == "SUCCESSFUL"
        assert sql("SELECT key FROM bakery.quorate_receipts UNION SELECT id FROM bakery.quorate_tickets") == []

    def test_a_job_finds_a_ticket_that_release_0_4_has_put_into_the_table_of_a_tenant(self):
        self.add_schema("100% 'odd\"")
        result = write.using(run_after=timezone.now() + timedelta(hours=1)).enqueue("found")
        job_id = until(lambda: tasks.id_of(result.id))
        self.move_tickets("100% 'odd\"")
        tasks.run_now(job_id)
        assert (finished(result).status, notes()) == ("SUCCESSFUL", ["found"])

    def test_tickets_that_are_stranded_in_a_schema_are_shown_and_run_after_an_adoption(self):
        self.add_schema("bakery")
        with unoffered(), transaction.atomic():
            write.enqueue("stranded")
            self.move_tickets("bakery")
        assert "1 open in the schema 'bakery': no process offers them" in command()
        command("--adopt")
        SOURCE._relay._list_schemas_at = 0
        until(lambda: notes() and not sql("SELECT id FROM bakery.quorate_tickets"))
        assert notes() == ["stranded"]

    def test_databases_that_share_an_id_each_run_their_tasks(self):
        command("--adopt")
        command("--adopt", "--database=other")
        [own_id] = sql("SELECT source FROM quorate_binding", using="other")
        sql("UPDATE quorate_binding SET source = %s", *sql("SELECT source FROM quorate_binding"), using="other")
        self.addCleanup(sql, "UPDATE quorate_binding SET source = %s", own_id, using="other")
        tickets.source_named("other")._relay.forget_binding()
        with self.assertNoLogs("quorate.tickets", "ERROR"), mock.patch.object(jobs.JobTicket, "_cancel") as cancel:
            for alias in ("default", "other") * 2:
                assert finished(with_options(write, database=alias).enqueue(alias)).status == "SUCCESSFUL"
        assert (len(notes()), cancel.call_count) == (4, 0)

    # Warnings.

    def test_a_router_is_named_by_check_and_by_the_first_enqueue(self):
        with mock.patch.object(router, "db_for_write", return_value="routed"):
            [message] = own_checks()
        assert (message.id, "'routed'" in message.msg, "allow_migrate" in message.hint) == ("quorate.E101", True, True)
        with self.assertLogs("quorate.tickets") as logs, transaction.atomic("routed"):
            results = [plain.using(backend="lenient").enqueue("routed") for _ in range(2)]
            self.assertRaisesRegex(UsageError, "a router", plain.enqueue, "never")
        assert ["'routed'" in line and "a router" in line for line in logs.output if "no tickets" in line] == [True]
        list(map(finished, results))
        assert notes() == ["routed"] * 2

    def test_a_database_without_writes_and_migrations_fails_no_check(self):
        assert [(found.id, found.level) for found in own_checks()] == [("quorate.W101", checks.INFO)]
        with mock.patch.object(router, "allow_migrate_model", return_value=True):
            assert [found.id for found in own_checks()] == ["quorate.E101"]
        with mock.patch.object(router, "db_for_write", side_effect=LookupError("no tenant is active")):
            assert [found.id for found in own_checks()] == ["quorate.E101"]

    def test_a_database_that_is_added_at_run_time_has_tickets_once_it_is_declared(self):
        connections.settings["late"] = dict(connections.settings["other"])
        self.addCleanup(connections.settings.pop, "late")
        self.addCleanup(setattr, tickets.registry, "sources", tickets.registry.sources)
        with transaction.atomic("late"):
            self.assertRaisesRegex(UsageError, r"use_tickets\('late'\)", plain.enqueue, "never")
            quorate.django.use_tickets("late")
            result = plain.enqueue("late")
            assert sql("SELECT id FROM quorate_tickets", using="late") == [result.id[:22]]
        assert finished(result).status == "SUCCESSFUL"

    def test_the_grant_that_a_missing_one_names_is_enough(self):
        with rolled_back():
            sql("CREATE ROLE clerk; SET LOCAL ROLE clerk")
            [message] = [found for found in checks.run_checks(databases=["default"]) if found.id == "quorate.E104"]
            with self.assertRaisesRegex(UsageError, "'clerk' lacks a grant") as raised:
                plain.enqueue("never")
            assert f"; {message.hint}. To accept" in str(raised.exception)
            sql(f"RESET ROLE; {message.hint.removeprefix('run: ')}; SET LOCAL ROLE clerk")
            plain.enqueue("rolled back")
            assert "quorate.E104" not in [found.id for found in checks.run_checks(databases=["default"])]
            assert len(sql("SELECT id FROM quorate_tickets")) == 1

    def test_a_schema_that_the_role_may_not_use_is_reported(self):
        """The search path skips such a schema, so its tables look as if they were not migrated yet."""
        with rolled_back(), mock.patch.object(SOURCE, "find_schema", return_value=None):
            sql("CREATE ROLE clerk; REVOKE USAGE ON SCHEMA public FROM PUBLIC; SET LOCAL ROLE clerk")
            [message] = [found for found in checks.run_checks(databases=["default"]) if found.id == "quorate.E104"]
        assert message.msg.endswith("the role 'clerk' lacks a grant on the schema 'public'")

    # Several transactions.

    def test_a_task_is_refused_while_two_transactions_are_open(self):
        with transaction.atomic(), transaction.atomic("other"):
            self.assertRaisesRegex(UsageError, "also open on 'other'.*with_options", write.enqueue, "never")
        assert swept() == []

    def test_a_task_is_withdrawn_if_a_block_that_was_open_rolls_back_first(self):
        lost = []
        with self.assertLogs("quorate.tickets") as logs, transaction.atomic():
            with rolled_back("other"):
                lost.append(write.using(backend="lenient").enqueue("inserted"))
                sql("SELECT 1")
                lost.append(write.using(backend="lenient").enqueue("waiting"))
            with transaction.atomic("other"):
                kept = write.using(backend="lenient").enqueue("kept")
                with rolled_back("other"):
                    lost.append(write.using(backend="lenient").enqueue("savepoint"))
                with rolled_back("other"):
                    sql("SELECT 1", using="other")
            with rolled_back("other"):
                sql("SELECT 1", using="other")
            self.assertRaises(TaskResultDoesNotExist, lost[0].refresh)
        assert ["'default'" in line and "'other'" in line for line in logs.output if "also open" in line] == [True]
        finished(kept)
        until(lambda: not swept())
        for result in lost:
            self.assertRaises(TaskResultDoesNotExist, result.refresh)
        assert notes() == ["kept"]

    def test_a_task_without_a_ticket_is_withdrawn_too(self):
        with transaction.atomic():
            sql("SET TRANSACTION READ ONLY")
            with rolled_back("other"):
                lost = plain.using(backend="lenient").enqueue("never")
            kept = plain.using(backend="lenient").enqueue("kept")
        assert (finished(kept).status, notes()) == ("SUCCESSFUL", ["kept"])
        self.assertRaises(TaskResultDoesNotExist, lost.refresh)

    def test_the_caller_names_the_database(self):
        with rolled_back(), transaction.atomic("other"):
            kept = with_options(write, database="other").enqueue("kept")
        with transaction.atomic("other"):
            with transaction.atomic():
                lost = with_options(write, database="other").enqueue("never")
            transaction.set_rollback(True, "other")
        assert (finished(kept).status, notes()) == ("SUCCESSFUL", ["kept"])
        self.assertRaises(TaskResultDoesNotExist, lost.refresh)

    # Receipts.

    def test_a_task_whose_receipt_is_refused_runs_once_and_gets_it_later(self):
        sql("ALTER TABLE quorate_receipts ADD CONSTRAINT refuse CHECK (false) NOT VALID")
        try:
            finished(plain.enqueue("once"))
            until(lambda: swept() and "has succeeded" in sql("SELECT error FROM quorate_tickets")[0])
        finally:
            sql("ALTER TABLE quorate_receipts DROP CONSTRAINT refuse")
        until(lambda: not swept())
        assert notes() == ["once"]

    def test_only_the_callers_transaction_can_choose_a_weaker_commit(self):
        name = connection.settings_dict["NAME"]
        sql(f"{RECORD_DURABILITY}; ALTER DATABASE {name} SET synchronous_commit = off")
        self.addCleanup(sql, END_SESSIONS, name)
        self.addCleanup(sql, f"DROP FUNCTION record_durability CASCADE; ALTER DATABASE {name} RESET synchronous_commit")
        sql(END_SESSIONS, name)
        connection.close()
        finished(write.enqueue("atomic"))
        with transaction.atomic():
            result = plain.enqueue("plain")
        finished(result)
        with transaction.atomic():
            sql("SET LOCAL synchronous_commit = off")
            result = write.enqueue("chosen")
        finished(result)
        assert [text.removeprefix("quorate_") for text in notes() if text.startswith("quorate_")] == [
            *["tickets on", "receipts on"] * 2,
            *["tickets off", "receipts on"],
        ]

    # Outages.

    def test_a_connection_that_the_task_itself_loses_each_time_uses_its_attempt(self):
        for statement, run_count in [
            # With a few milliseconds, the error can arrive with the last result. libpq then makes it a notice.
            ("SET LOCAL idle_in_transaction_session_timeout = '1s'", 1),
            ("SELECT pg_terminate_backend(pg_backend_pid())", 3),
        ]:
            calls.clear()
            result = finished(lose_connection.enqueue(statement))
            assert (result.status, result.attempts, len(calls)) == ("FAILED", 1, run_count)

    def test_a_task_that_always_loses_its_connection_fails_although_each_run_has_a_new_process(self):
        """As with `--max-jobs 1`, the worker remembers nothing of the last run."""
        excuse = gates.TicketGates.excuse

        def excuse_in_new_process(own_gates, *args):
            if len(calls) < 20:
                own_gates._excuses = tickets.interruptions.Excuses()
            return excuse(own_gates, *args)

        noted = mock.patch.object(gates.TicketGates, "note_problem", return_value=0.05)
        with noted, mock.patch.object(gates.TicketGates, "excuse", excuse_in_new_process):
            result = finished(lose_connection.enqueue("SELECT pg_terminate_backend(pg_backend_pid())"))
        assert (result.status, result.attempts, len(calls)) == ("FAILED", 1, 9)

    def test_an_error_of_the_task_counts_although_a_replica_is_down(self):
        assert (finished(time_out_beside_the_replica.enqueue()).status, calls) == ("FAILED", [1])

    def test_an_outage_stops_only_the_tasks_that_need_the_database_and_uses_no_attempt(self):
        with transaction.atomic("other"):
            waiting = [plain.using(run_after=timezone.now() + timedelta(hours=1)).enqueue("other") for _ in range(40)]
        job_ids = [until(lambda result=result: tasks.id_of(result.id)) for result in waiting]
        noted = mock.patch.object(gates.TicketGates, "note_problem", return_value=0.05)
        with outage_of_other(), noted as note_problem:
            list(map(tasks.run_now, job_ids))
            waiting += [read_other.enqueue(), write_other.enqueue()]
            assert finished(write.enqueue("default")).status == "SUCCESSFUL"
            self.assertRaises(TaskResultDoesNotExist, plain.get_result, "x" * 22 + "-default")
            until(lambda: note_problem.call_count > 30 * len(waiting))
            assert calls == []
        assert {(finished(result).status, result.attempts) for result in waiting} == {("SUCCESSFUL", 1)}
        assert (len(notes()), notes("other")) == (41, ["written"])

    def test_a_scheduled_task_says_once_that_it_waits_and_the_remedy_works(self):
        def tick(scheduled):
            call = msgspec.structs.replace(scheduled.get_backend()._call_of(scheduled, [], {}), is_scheduled=True)
            tasks.put(call, key=call.id)

        outage = mock.patch.object(gates.SourceGate, "require_up", side_effect=tickets.SourceError("it is down"))
        with outage as require_up, self.assertLogs("quorate.tickets") as logs:
            for scheduled in (report, report, watchdog):
                tick(scheduled)
            until(lambda: calls and require_up.call_count > 4)
            assert calls == ["watchdog"]
        assert ["layout_cases.report" in line for line in logs.output if "databases=[]" in line] == [True]
        until(lambda: calls == ["watchdog", "report", "report"])

    def test_a_task_gets_no_connection_that_the_server_has_closed(self):
        name = connections["routed"].settings_dict["NAME"]
        for _ in range(2):
            assert {finished(result).status for result in [read_routed.enqueue() for _ in range(8)]} == {"SUCCESSFUL"}
            connections["other"].close()
            connections["routed"].close()
            sql(END_SESSIONS, name)

    # Other deployments.

    def enqueue_for(self, text, **destination):
        foreign = msgspec.structs.replace(SOURCE.destination(SOURCE.cluster()[0]), **destination)
        with unoffered(), transaction.atomic(), mock.patch.object(SOURCE, "destination", lambda _db: foreign):
            write.enqueue(text)
            sql("SELECT 1")

    def test_the_ticket_of_another_deployment_runs_only_on_request(self):
        command("--adopt")
        with SOURCE._relay.paused():  # its sweep would see the replaced destination
            self.enqueue_for("name", name="preview")
            self.enqueue_for("cluster", cluster="another", addresses="others")
            self.enqueue_for("unreached", cluster="", addresses="others")
            self.enqueue_for("restored", cluster="former")
        until(lambda: swept() == ["refused"] * 2)
        assert "another deployment: the name 'preview'" in command("--adopt")
        assert (sorted(notes()), swept()) == (["restored", "unreached"], ["refused"] * 2)
        command("--run-refused")
        until(lambda: not swept())
        assert sorted(notes()) == ["cluster", "name", "restored", "unreached"]
