"""`check --deploy` names the traps in the settings, and is silent once they are removed."""

import json
import re

import pytest

pytestmark = [pytest.mark.real, pytest.mark.slow]

CACHE = "quorate.django.cache.QuorateCache"
URL = "quorate://db1/shop"
REMOTE = {"ENGINE": "django.db.backends.postgresql", "NAME": "shop", "HOST": "db1"}


def check(shop, settings, *options):
    shop.environment["SETTINGS"] = json.dumps(settings)
    output = shop.call(
        f"from django.core.management import call_command\ncall_command('check', '--deploy', *{options})"
    )
    return re.findall(r"\(quorate\.(\w+)\) (.*)", output)


def tasks(**options):
    return {"default": {"BACKEND": "quorate.django.tasks.QuorateBackend", "OPTIONS": {"LOCATION": URL, **options}}}


def test_each_trap_in_the_settings_is_named_until_it_is_removed(shop):
    careless = {
        "CELERY_BROKER_URL": "quorate://default:secret@db1/shop",
        "CELERY_RESULT_BACKEND": "django-db",
        "DATABASES": {"default": REMOTE},
        "CACHES": {"default": {"BACKEND": CACHE, "LOCATION": URL, "OPTIONS": {"MAX_ENTRIES": 9}}},
        "TASKS": tasks(LOCATION="quorate://default:secret@db1/shop"),
    }
    found = check(shop, careless)
    assert sorted(number for number, _ in found) == [f"I10{digit}" for digit in "146"]
    [names] = [text for _, text in found if "tasks of Celery" in text]
    assert "hold_early" in names
    assert "hold_late" not in names
    assert "crash_until" not in names

    careful = {
        "CELERY_BROKER_URL": "quorate://shop:secret@db1/shop",
        "CELERY_RESULT_BACKEND": "quorate://",
        "CELERY_TASK_ACKS_LATE": True,
        "DATABASES": {"default": REMOTE},
        "CACHES": {"default": {"BACKEND": CACHE, "LOCATION": URL}},
        "TASKS": tasks(),
    }
    assert check(shop, careful) == []


@pytest.mark.long
def test_sessions_that_the_limit_of_the_cache_cannot_recognize_are_an_error(shop):
    caches = {"default": {"BACKEND": CACHE, "LOCATION": URL}}
    shop.environment["SETTINGS"] = json.dumps(
        {"CACHES": caches, "SESSION_ENGINE": "django.contrib.sessions.backends.cache"}
    )
    output = shop.call("""
from django.core import cache, checks
for _ in range(2):
    print("found", "quorate.E107" in [one.id for one in checks.run_checks(include_deployment_checks=True)])
    cache.caches["default"].key_func = lambda key, prefix, version: str(hash(key))
""")
    assert re.findall(r"found (\w+)", output) == ["False", "True"]


@pytest.mark.long
def test_the_order_of_text_is_asked_of_the_server(shop):
    assert [number for number, _ in check(shop, {}, "--database=default")] == ["I104", "I106"]
    shop.call("connection.cursor().execute(\"CREATE DATABASE by_code TEMPLATE template0 LOCALE 'C'\")")
    rows = shop.environment["ROWS"]
    shop.environment["ROWS"] = re.sub(r"/test_\d+\?", "/by_code?", rows)
    try:
        assert "I110" in dict(check(shop, {}, "--database=default"))
    finally:
        shop.environment["ROWS"] = rows
        shop.call("connection.cursor().execute('DROP DATABASE by_code')")


def test_a_remote_database_gets_the_timeouts_that_it_lacks(shop):
    shop.environment["SETTINGS"] = json.dumps({"DATABASES": {"default": REMOTE | {"OPTIONS": {"connect_timeout": 30}}}})
    output = shop.call(
        "found = connection.get_connection_params()\nprint(found['connect_timeout'], found['tcp_user_timeout'])"
    )
    assert output.split()[-2:] == ["30", "10000"]


@pytest.mark.long
def test_a_chord_that_its_backend_would_miscount_is_refused_before_it_starts(shop):
    shop.environment["SETTINGS"] = json.dumps({"CELERY_RESULT_BACKEND": "cache+memory://"})
    output = shop.call(
        "from celery import chord\nimport quorate\ntry:\n"
        "    chord([record.s(1), record.s(2) | crash_until.si(1)])(record.s())\n"
        "except quorate.UsageError as error:\n    print(error)"
    )
    assert "crash_until has exactly_once" in output


def test_a_task_without_exactly_once_cannot_call_a_function_that_has_it(shop):
    output = shop.call(
        "import quorate\nfrom quorate.services import handler_calls\nhandler_calls.undeclared_task.set('caller')\n"
        "try:\n    exactly_once(print)('ran')\nexcept quorate.UsageError as error:\n    print(error)"
    )
    assert output.startswith("the task caller calls a function with exactly_once")
