"""Tasks that also run on release f88801c7."""

import os
import signal

from django.db import connections, transaction

try:
    from django.tasks import task
except ImportError:
    from django_tasks import task


def sql(statement, *parameters, using="default"):
    with connections[using].cursor() as cursor:
        cursor.execute(statement, parameters or None)
        return [row[0] for row in cursor.fetchall()] if cursor.description else None


def note(text, using="default"):
    sql("INSERT INTO notes (text) VALUES (%s)", text, using=using)


@task
@transaction.atomic
def write(text):
    note(text)
    return {"wrote": text}


@task
def plain(text):
    note(text)


@task
@transaction.atomic
def die_after_commit(text):
    note(text)
    write.enqueue("its follower")
    transaction.on_commit(lambda: os.kill(os.getpid(), signal.SIGKILL))
    return text
