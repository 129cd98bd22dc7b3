"""An app of Celery with SQLAlchemy, and what its producer observes."""

import contextlib
import os
import unittest

import calls
import sqlalchemy as sa
from celery import signals
from plain import app, record
from sqlalchemy import orm

from quorate.celery import use_sqlalchemy
from quorate.kernel.errors import UsageError
from quorate.sqlalchemy import exactly_once, ticket_tables

engine = sa.create_engine(os.environ["ROWS"].replace("postgresql:", "postgresql+psycopg:"))
Session = orm.scoped_session(orm.sessionmaker(engine))
use_sqlalchemy(app, Session)
# As an application that reads its settings from the database, before the worker forks.
with engine.connect() as first:
    first.info["made by"] = os.getpid()


class Base(orm.DeclarativeBase):
    pass


class Note(Base):
    __tablename__ = "notes"
    id: orm.Mapped[int] = orm.mapped_column(primary_key=True)
    text: orm.Mapped[str]


ticket_tables(Base.metadata)


@app.task(name="once", bind=True)
@exactly_once(Session)
def once(self, text):
    record.delay(f"{text} first")
    Session.add(Note(text=text))
    Session.commit()
    Session.scalar(sa.select(Note.id))
    record.delay(f"{text} second")
    if not self.request.retries:
        raise self.retry(countdown=0)
    calls.die_once(text)
    return text


@app.task(name="leave_open")
def leave_open():
    Session.execute(sa.insert(Note).values(text="never committed"))


@app.task(name="has_inherited")
def has_inherited():
    with engine.connect() as connection:
        return connection.info.get("made by", os.getpid()) != os.getpid()


@signals.task_postrun.connect
def remove_session(**_):
    Session.remove()


def texts():
    with engine.connect() as connection:
        return list(connection.scalars(sa.select(Note.text)))


class Cases(unittest.TestCase):
    def tearDown(self):
        Session.remove()

    def expect(self, **counts):
        self.assertEqual(record.delay("end").get(40), "end")
        for text, count in counts.items():
            calls.wait_for(text, count)
        self.assertEqual({text: calls.count(text) for text in counts}, counts)

    def test_a_child_does_not_use_a_connection_of_its_parent(self):
        self.assertFalse(has_inherited.delay().get(40))

    def test_a_task_follows_a_session_with_changes(self):
        for end, text in ((Session.rollback, "undone"), (Session.commit, "kept")):
            Session.add(Note(text=text))
            record.delay(text)
            end()
            Session.execute(sa.insert(Note).values(text=text))
            record.delay(text)
            end()
        self.expect(undone=0, kept=2)

    def test_a_task_follows_a_block_before_its_first_change(self):
        for begin in (Session.begin, engine.begin, orm.sessionmaker(engine).begin):
            with contextlib.suppress(KeyError), begin():
                record.delay("aborted")
                raise KeyError
            with begin():
                result = record.delay("begun")
                self.assertRaisesRegex(UsageError, "open transaction", result.get, 90)
        self.expect(aborted=0, begun=3)

    def test_a_task_after_the_commit_does_not_join_the_read_of_an_id(self):
        Session.add(note := Note(text="read"))
        Session.commit()
        self.assertEqual(record.delay(note.text).get(40), "read")

    def test_a_callback_does_not_join_what_its_task_has_left_open(self):
        self.assertEqual((leave_open.s() | record.si("callback")).delay().get(40), "callback")

    def test_a_killed_task_with_a_retry_writes_once(self):
        self.assertEqual(once.delay("once").get(40), "once")
        self.expect(**{"once first": 1, "once second": 1})
        self.assertEqual(texts().count("once"), 1)
