"""Probes that yield the names which this checkout offers. Where one reads an internal module, follow it if it moves."""

import contextlib
import importlib
import importlib.metadata
import inspect
import json
import os
import pkgutil
import re
import subprocess
import sys
import tempfile
import tomllib
import typing
import zipfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import msgspec
import typer

import quorate.sync
from tools.documented.lines import describe, is_ours, members

ROOT = Path(quorate.__file__).parents[2]
PACKAGES = (
    "sync client kernel check sim sql resilience clocks crdt sketches placement services services.workflows "
    "services.openfeature services.objects lab lab.compare lab.jobs lab.load sql.dbapi testing django crdt.laws "
    "races sqlalchemy sql.alchemy celery django.tasks"
)
NAMED_IN_SETTINGS = (
    "quorate.django.cache.QuorateCache",
    "quorate.django.management.commands.quorate_worker.Command",
    "quorate.django.storage.QuorateStorage",
    "quorate.django.tasks.QuorateBackend",
    "quorate.filesystem.QuorateFileSystem",
    "quorate.django.storage.QuorateStorage.bucket",
    "quorate.django.storage.QuorateStorage.url",
    "quorate.django.urls.urlpatterns",
    "quorate.sql.alchemy.upgrade_tables",
    "quorate.django.postgresql.base.DatabaseWrapper",
    "quorate.django.tasks.ImmediateBackend",
    *(
        f"quorate.celery.{name}"
        for name in ("commit_with", "publish_now", "use_sqlalchemy", "check_broker", "queue_length")
    ),
    *(f"quorate.django.tasks.{name}" for name in ("Retry", "report_progress", "task_options", "with_options")),
    *(f"quorate.django.tasks.QuorateBackend.{name}" for name in ("cancel", "acancel", "get_results", "aget_results")),
)
# Their parameters are those of SQLAlchemy, Kombu or Django.
ONLY_NAMED = (
    *("quorate.celery.Transport", "quorate.celery.__main__", "quorate.races.runner.Runner"),
    *("quorate.celery.results.Backend", "quorate.django.reports.base.DatabaseWrapper"),
)
# The modules of docs/reference/api.md that an application may import from `quorate-client`.
CLIENT_MODULES = (
    "sync client services services.workflows resilience celery celery.results sqlalchemy races races.runner "
    "pytest_plugin django django.tasks django.cache django.storage django.urls "
    "django.work_admin.admin django.reports.base"
)
LIST_CLIENT = """
import contextlib, importlib, sys, django
from django.conf import settings

contributed = [f"django.contrib.{app}" for app in ("admin", "auth", "contenttypes")]
settings.configure(INSTALLED_APPS=[*contributed, "quorate.django"])
django.setup()
for path in ("quorate", *(f"quorate.{name}" for name in sys.argv[2:])):
    with contextlib.suppress(ImportError):
        module = importlib.import_module(path)
        assert module.__file__.startswith(sys.argv[1]), "it is that of the wheel"
        print(path)
        for name in getattr(module, "__all__", ()):
            with contextlib.suppress(ImportError):
                getattr(module, name)
                print(f"{path}.{name}")
"""


def python() -> Iterator[str]:
    for path in ("quorate", *(f"quorate.{package}" for package in PACKAGES.split())):
        module = importlib.import_module(path)
        yield f"python {path}"
        own = [key for key, value in vars(module).items() if getattr(value, "__module__", "") == path]
        for key in getattr(module, "__all__", [key for key in own if not key.startswith("_")]):
            name, value = f"{path}.{key}", getattr(module, key)
            yield describe(name, value)
            if inspect.isclass(value) and is_ours(value):
                yield from members(name, value)


def handles() -> Iterator[str]:
    """Yield the methods of what an app and a database return; no `__all__` names these classes."""
    app = quorate.App(directory=":memory:")
    keyspaces = {"keyspace": {"replication": {"by": "leaderless"}}, "ranges": {"placement": {"by": "range"}}}
    with quorate.sync.open(":memory:", keyspaces=keyspaces) as db:
        bucket = db.objects("files")
        bucket.put("name", b"")
        found: dict[str, Any] = {
            "App.queue.result": app.queue("queue"),
            "App.stream.result": app.stream("stream"),
            "sync.SyncDatabase.objects.result": bucket,
            "sync.SyncDatabase.objects.result.open.result": bucket.open("name"),
            "sync.SyncDatabase.objects.result.upload.result": bucket.upload(),
            "sync.SyncDatabase.wide_rows.result": db.wide_rows("rows", keyspace="ranges", families={"html": 1}),
            "sync.SyncDatabase.read_lock.result": db.read_lock("lock"),
            "sync.SyncDatabase.write_lock.result": db.write_lock("lock"),
            "sync.SyncDatabase.barrier.result": db.barrier("barrier", 2),
        }
        for method in ("keyspace", "ranges", "queue", "stream", "lock", "flags", "service", "release"):
            found[f"sync.SyncDatabase.{method}.result"] = getattr(db, method)(method)
        for name, handle in found.items():
            yield from members(f"quorate.{name}", type(handle))


def named_in_settings() -> Iterator[str]:
    for name in (*NAMED_IN_SETTINGS, *ONLY_NAMED):
        with contextlib.suppress(ImportError, AttributeError):
            yield describe(name, pkgutil.resolve_name(name))


def pytest_plugin() -> Iterator[str]:
    plugin = importlib.import_module("quorate.pytest_plugin")
    plugin.pytest_addoption(parser := mock.Mock())
    yield from (f"pytest {word}" for call in parser.mock_calls for word in call.args if word.startswith("--"))
    for name, value in vars(plugin).items():
        if type(value).__name__ == "FixtureFunctionDefinition" and not name.startswith("_"):
            yield f"fixture {value.name}"


def packaging() -> Iterator[str]:
    """Read the checkout, because the installed metadata may be that of another one."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    yield from (f"extra {name}" for name in project["optional-dependencies"])
    groups = project["entry-points"] | {"console_scripts": project["scripts"]}
    yield from (f"entry {group} {name}" for group, names in groups.items() for name in names)


def command_line(name: str, command: Any) -> Iterator[str]:
    yield f"cli {name}"
    position = 0
    for one in command.params:
        if one.param_type_name == "argument":
            position += 1
            labels = [f"#{position}"]
        else:
            labels = [*one.opts, *one.secondary_opts]
        yield from (f"cli {name} {label}" for label in labels)
        if one.envvar:
            yield f"cli {name} reads {one.envvar}"
        if one.required:
            yield f"requires cli {name}: {labels[0]}"
    for word, inner in getattr(command, "commands", {}).items():
        yield from command_line(f"{name} {word}", inner)


def commands() -> Iterator[str]:
    yield from command_line("quorate", typer.main.get_command(pkgutil.resolve_name("quorate.cli:app")))


def configuration(name: str, hint: Any) -> Iterator[str]:
    if inspect.isclass(hint) and issubclass(hint, msgspec.Struct):
        for field in msgspec.structs.fields(hint):
            yield f"config {name}.{field.encode_name}"
            if field.required:
                yield f"requires config {name}: {field.encode_name}"
            yield from configuration(f"{name}.{field.encode_name}", field.type)
    for inner in typing.get_args(hint):
        yield from configuration(f"{name}.*" if typing.get_origin(hint) is dict else name, inner)


def node() -> Iterator[str]:
    yield "config file"
    yield from configuration("file", pkgutil.resolve_name("quorate.node.server:Config"))
    pkgutil.resolve_name("quorate.node.doors.resp.commands")
    for table in ("quorate.node.store:COMMANDS", "quorate.node.doors.resp.table:DOOR_COMMANDS"):
        yield from (f"redis {name.decode()}" for name in pkgutil.resolve_name(table))
    for path in Path(pkgutil.resolve_name("quorate.node.doors.http").__file__).parent.glob("*.py"):
        yield from (f"http {route}" for route in re.findall(r'"(/[a-z][\w/:]*)"', path.read_text(encoding="utf-8")))


def fields_of(name: str, value: object) -> Iterator[str]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield f"{name}.{key}"
            yield from fields_of(f"{name}.{key}", inner)
    elif isinstance(value, list):
        yield from (line for inner in value for line in fields_of(name, inner))


def json_output() -> Iterator[str]:
    from quorate.base.common import backend
    from quorate.cli import status_json
    from quorate.postgresql.activity import facts

    load = backend.PostgresqlLoad(oldest_transaction_pid=1, blocker_pid=1)
    parts = {"relays": (backend.RelayLoad(1, 1, 1.0),), "slots": [backend.SlotInfo(name="slot")], "load": load}
    info, problems = (
        backend.PostgresqlInfo(primary=1, ports={1: "a:1"}, read_port="a:2", **parts),
        [backend.Problem("text")],
    )
    node = dict.fromkeys(("node", "role", "term", "commit_index", "applied_index", "leader"), 1) | {"peers": []}
    node |= {"version": "1", "format": 1}
    yield from fields_of("json status", json.loads(status_json.of_cluster([node], {}, problems)))
    yield from fields_of("json postgresql_status", json.loads(status_json.of_postgresql(info, {1: info}, {}, problems)))
    for name in ("statements", "sessions", "tables", "history"):
        lines = configuration(f"postgresql_{name}", getattr(facts, name.title()))
        yield from (line.replace("config", "json", 1) for line in lines if line.startswith("config "))


def light_client() -> Iterator[str]:
    """Build the wheel of `quorate-client` from the checkout, and yield what can be imported from it."""
    project = ROOT / "distributions/client"
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(
            [sys.executable, "-B", "-m", "hatchling", "build", "-t", "wheel", "-d", folder],
            cwd=project,
            capture_output=True,
            check=True,
        )
        with zipfile.ZipFile(next(Path(folder).glob("*.whl"))) as wheel:
            wheel.extractall(folder)
        distribution = importlib.metadata.Distribution.at(next(Path(folder).glob("*.dist-info")))
        yield from (f"client extra {name}" for name in distribution.metadata.get_all("Provides-Extra", ()))
        yield from (f"client entry {point.group} {point.name}" for point in distribution.entry_points)
        command = [sys.executable, "-Wignore", "-c", LIST_CLIENT, folder, *CLIENT_MODULES.split()]
        names = subprocess.check_output(command, cwd=folder, env=os.environ | {"PYTHONPATH": folder}, text=True)
    yield from (f"client python {name}" for name in names.split())


def management() -> Iterator[str]:
    from django.apps import apps
    from django.core.management import BaseCommand, get_commands, load_command_class

    def labels(command: Any) -> dict[str, bool]:
        actions = command.create_parser("manage.py", "")._actions
        return {label: one.required for one in actions for label in one.option_strings or [one.dest]}

    for name, app in get_commands().items():
        if app.startswith("quorate"):
            yield f"manage {name}"
            for label, is_required in labels(load_command_class(app, name)).items() - labels(BaseCommand()).items():
                yield f"manage {name} {label}"
                yield from [f"requires manage {name}: {label}"] * is_required
    for meta in (model._meta for model in apps.get_models() if is_ours(model)):
        yield from (f"permission {meta.app_label}.{verb}_{meta.model_name}" for verb in meta.default_permissions)
