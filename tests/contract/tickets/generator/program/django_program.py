"""A generated project on Django. It also runs on release e9de2851. Every task has one attempt."""

import contextlib
import os

import django
from common import PROJECT, SEVER, RolledBack, record, search_path, wait_if_held, work_for_a_while
from django.core.management import call_command
from django.db import Error, connections, transaction
from settings import database

import quorate.django
from quorate.django import exactly_once
from quorate.django.tasks.framework import base, signals
from quorate.django.tasks.runner import create_app

django.setup()
for late_alias, origin in PROJECT["databases"].items():
    if origin.endswith("at run time"):
        connections.settings[late_alias] = connections.configure_settings({"default": database(late_alias)})["default"]
    if origin == "declared at run time" and hasattr(quorate.django, "use_tickets"):
        quorate.django.use_tickets(late_alias)


def sql(alias, statement, *parameters):
    connections[alias].cursor().execute(statement, parameters or None)


def write_invoice(order, alias, tenant):
    sql(alias, search_path(tenant))
    sql(alias, "INSERT INTO public.effects VALUES (%s)", order)
    work_for_a_while()


@base.task
def invoice(order, alias, tenant):
    exactly_once(using=alias)(write_invoice)(order, alias, tenant)


@base.task
def mail(order, _alias, _tenant):
    record("mail", order)
    wait_if_held()
    work_for_a_while()


@base.task(queue_name="reports")
def report(order, _alias, _tenant):
    record("report", order)


@base.task
def charge(order, _alias, _tenant):
    record("charge", order)
    raise TimeoutError("the bank has not answered")


@base.task
def sever(order, alias, _tenant):
    record("sever", order)
    exactly_once(using=alias)(sql)(alias, SEVER)


@base.task(takes_context=True)
@exactly_once
def close_books(context):
    sql("default", "INSERT INTO public.effects VALUES (%s)", f"tick {context.task_result.id}")


def note_failure(task_result, **_signal):
    if task_result.status == "FAILED" and task_result.task.name not in ("charge", "sever"):
        record("failed", f"{task_result.task.name}: {task_result.errors[-1].traceback.splitlines()[-1]}")


signals.task_finished.connect(note_failure)


def enqueue(name, *arguments):
    globals()[name].enqueue(*arguments)


def place(order, enqueue=enqueue):
    alias = order["database"]
    outer = transaction.atomic() if order["ending"] == "roll back inside" else contextlib.nullcontext()
    try:
        with outer, contextlib.suppress(RolledBack), transaction.atomic(alias):
            if order["ending"] == "die":
                transaction.on_commit(lambda: os._exit(0), using=alias)
            sql(alias, search_path(order["tenant"]))
            sql(alias, "INSERT INTO public.orders VALUES (%s)", order["id"])
            for name in order["tasks"]:
                enqueue(name, order["id"], alias, order["tenant"])
            if order["ending"].startswith("roll back"):
                raise RolledBack
    except Error, quorate.QuorateError:  # the table of orders says whether it has committed
        connections.close_all()


def migrate(alias, tenant):
    if tenant:
        sql(alias, f'SET search_path = "{tenant}"')
    call_command("migrate", database=alias, verbosity=0)


def adopt(alias):
    call_command("quorate_tickets", database=alias, adopt=True)


def work(_worker):
    """Run the command that gives each task a new process."""
    call_command("quorate_worker", queue=["default"], max_jobs=1)


def work_of(worker):
    """Return the block in which a process runs its tasks."""
    if worker == "reader":
        return create_app("default", ["reports"]).work()
    if worker == "second" and PROJECT["has_second_backend"]:
        return create_app("patient").work()
    return create_app("default", ["default"]).work()
