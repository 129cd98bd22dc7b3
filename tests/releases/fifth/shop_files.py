"""The files of two shops with tickets, one on Django and one on SQLAlchemy.

All work adds its name to the table `effects`, where each must stand once in the end.
To write the archive again, import from `quorate.sql.alchemy`: that release has no `quorate.sqlalchemy`.
"""

from tests.releases.fifth.common import LONG
from tests.releases.stored import PASSWORD

SHOP_TABLES = """
CREATE TABLE effects (id serial PRIMARY KEY, name text NOT NULL, amount numeric);
CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_advisory_xact_lock_shared(7); RETURN NULL; END $$;
CREATE CONSTRAINT TRIGGER hold AFTER INSERT ON effects INITIALLY DEFERRED FOR EACH ROW WHEN (NEW.name LIKE 'unacknowledged%')
    EXECUTE FUNCTION hold()
"""
COMMON = f'''
import os, socket, traceback
from decimal import Decimal
from quorate.services import Drop, workflows as flows

socket.gethostname = lambda: "worker"
traceback.StackSummary.format = lambda *_, **__: []  # a stored traceback would name the paths of this machine
NAME, URL, LONG = os.environ["STORED_NAME"], os.environ["STORED_URL"], "{LONG}"

def work(name, amount):
    if name == "failed":
        raise Drop("no such order")
    add_effect(name, amount)
    return amount * 2
'''
WORKFLOW = """
@once
def discard(name: str, amount: Decimal) -> None:
    add_effect(name + " undone", amount)

@flows.step(undo=discard)
@once
def pack(name: str, amount: Decimal) -> Decimal:
    return work(name, amount)

@flows.workflow(name="deliver-" + NAME, keep=LONG)
async def deliver(name: str) -> list[str]:
    price = await pack(name + " run 1", Decimal("1.25"))
    word = await flows.signal("paid", str, within=LONG)
    return [str(await pack("last step of " + name, price)), word]
"""
PROJECT = {
    "settings.py": f"""
import importlib.util, os
NAME, SECRET_KEY, USE_TZ, ALLOWED_HOSTS = os.environ["STORED_NAME"], "{PASSWORD}", True, ["testserver"]
INSTALLED_APPS = ["quorate.django", "quorate.django.work_admin"]
INSTALLED_APPS += ["django.contrib." + name for name in ("contenttypes", "auth", "messages", "admin")]
INSTALLED_APPS += [] if importlib.util.find_spec("django.tasks") else ["django_tasks"]
SERVER = {{"HOST": "127.0.0.1", "PORT": os.environ["STORED_SERVER"], "USER": "site"}}
DATABASES = {{"default": {{"ENGINE": "django.db.backends.postgresql", "NAME": NAME, **SERVER}}}}
OPTIONS = {{"LOCATION": os.environ["STORED_URL"] + "/" + NAME + "?request_timeout=120", "KEEP_RESULTS": "{LONG}", "LEASE": 60, "WORKFLOWS": ["django_shop.deliver"]}}
TASKS = {{"default": {{"BACKEND": "quorate.django.tasks.QuorateBackend", "OPTIONS": OPTIONS}}}}
TEMPLATES = [{{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}}]
ROOT_URLCONF, STATIC_URL = "urls", "/static/"
SILENCED_SYSTEM_CHECKS = ["admin." + code for code in "E402 E404 E408 E409 E410 W411".split()]
""",
    "urls.py": """
from django.contrib import admin
from django.urls import path
import django_shop
urlpatterns = [path("admin/", admin.site.urls)]
""",
    "django_shop.py": f"""{COMMON}
import contextlib
from django.db import connection, transaction
from quorate.django import client, exactly_once as once
try:
    from django.tasks import task
except ImportError:
    from django_tasks import task

def add_effect(name, amount):
    connection.cursor().execute("INSERT INTO effects (name, amount) VALUES (%s, %s)", [name, amount])

@task()
@once
def invoice(name: str, amount: Decimal) -> Decimal:
    if name == "unacknowledged":
        invoice.enqueue("its follower", amount)
    return work(name, amount)

@contextlib.contextmanager
def begin():
    with transaction.atomic():
        yield connection

def put(_tx, name, far=None):
    return invoice.using(run_after=far).enqueue(name, Decimal("4.50")).id
{WORKFLOW}""",
    "alchemy_shop.py": f"""{COMMON}
import contextlib, datetime, quorate, sqlalchemy as sa
from sqlalchemy.orm import sessionmaker
from quorate.sqlalchemy import connection_of, exactly_once, ticket_tables, use_tickets

engine = sa.create_engine(f"postgresql+psycopg://site@127.0.0.1:{{os.environ['STORED_SERVER']}}/{{NAME}}")
Session, metadata, app = sessionmaker(engine), sa.MetaData(), quorate.App(URL, timeout=120)
invoices, events = app.queue(NAME, keep_results=LONG, keep_failed=LONG, keep_keys=LONG), app.stream(NAME, keep=LONG, partitions=2)
ticket_tables(metadata)
use_tickets(engine, app)
once, client = exactly_once(Session), lambda: app.sync

def add_effect(name, amount):
    with Session.begin() as session:
        session.execute(sa.text("INSERT INTO effects (name, amount) VALUES (:name, :amount)"), dict(name=name, amount=amount))
        if name == "unacknowledged":
            put(connection_of(session), "its follower")

@invoices.worker(lease=60)
@once
def invoice(job):
    return str(work(job.payload, Decimal("4.50")))

@events.consumer("billing")
@once
def bill(event):
    work(event.payload, Decimal("4.50"))

@contextlib.contextmanager
def begin():
    with Session.begin() as session:
        yield connection_of(session)

def put(tx, name, far=None, **options):
    delay = {{"delay": far - datetime.datetime.now(datetime.UTC)}} if far else {{}}
    invoices.sync.put_in(tx, name, key=name, **delay, **options)
{WORKFLOW}
app.workflows(deliver)
""",
}
