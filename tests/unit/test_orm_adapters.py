"""The adapters for Django and SQLAlchemy build on the backends for PostgreSQL, and confine their private names."""

import subprocess
import sys

import pytest
from sqlalchemy import create_engine
from sqlalchemy.exc import NoSuchModuleError

pytestmark = [pytest.mark.real, pytest.mark.slow]

CLASSES = """
import sys
import quorate.django.postgresql.base, quorate.sql.alchemy.postgresql
adapters = ("quorate.django", "quorate.sqlalchemy", "quorate.sql.alchemy")
modules = [one for name, one in sys.modules.items() if name.startswith(adapters)]
classes = [
    one for module in modules for one in vars(module).values()
    if type(one) is type and one.__module__ == module.__name__
]
def stock_bases(kind):
    return [one for one in kind.__mro__ if one.__module__.startswith(("django.", "sqlalchemy."))]
"""


def printed(code):
    return subprocess.check_output([sys.executable, "-c", code], text=True, timeout=300).split()


def test_no_class_inherits_from_a_backend_for_sqlite():
    code = """
for kind in classes:
    if any("sqlite" in one.__module__ for one in stock_bases(kind)):
        print(kind.__module__.removeprefix("quorate."))"""

    assert printed(CLASSES + code) == []


def test_one_module_for_each_orm_overrides_its_private_methods():
    code = """
for kind in classes:
    private = {name for one in stock_bases(kind) for name in vars(one) if name[0] == "_" and name[:2] != "__"}
    for one in kind.__mro__:
        own = {name for name, value in vars(one).items() if getattr(value, "__module__", "") == one.__module__}
        if one in classes and private & own:
            print(one.__module__)"""

    assert set(printed(CLASSES + code)) == {"quorate.django.internals", "quorate.sqlalchemy.internals"}


@pytest.mark.parametrize("engine", ["quorate.django", "quorate.django.db"])
def test_an_engine_of_an_earlier_release_gets_the_error_of_django(engine):
    code = f"""
from django.core.exceptions import ImproperlyConfigured
from django.db.utils import load_backend
try:
    load_backend({engine!r})
except ImproperlyConfigured as error:
    print(error)"""

    assert "isn't an available database backend" in " ".join(printed(code))


@pytest.mark.parametrize("scheme", ["quorate", "sqlite+quorate", "sqlite+quorate_async"])
def test_a_dialect_of_an_earlier_release_gets_the_error_of_sqlalchemy(scheme):
    with pytest.raises(NoSuchModuleError):
        create_engine(f"{scheme}:///app?directory=:memory:")
