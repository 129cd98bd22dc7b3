"""The distribution quorate-client works with its five dependencies, and names what to install for the rest."""

import json
import shutil
import subprocess
import sys
import tomllib
import zipfile

import pytest
from hatchling.builders.wheel import WheelBuilder
from packaging.requirements import Requirement

from tests.contract.test_django import wait_until
from tests.releases.trees import ROOT

pytestmark = [pytest.mark.real, pytest.mark.slow]

DIRECTORY = ROOT / "distributions" / "client"
# Python imports this at its start, also in the children of a worker.
WITHOUT_OTHER_PACKAGES = """
import os, sys
absent = "uvloop hiredis h11 lmdb anycrc lzf lupa apsw snowballstemmer redis " + os.environ.get("ABSENT", "typer rich")
sys.modules.update(dict.fromkeys(absent.split()))
"""
APPLICATION = """
import quorate
from quorate.services.workflows import step, workflow

app = quorate.App()

@step
async def double(number: int) -> int:
    return 2 * number

@workflow
async def quadruple(number: int) -> int:
    return await double(await double(number))

app.workflows(quadruple)
"""
USES_OF_DJANGO = """
import os, quorate.django
from django.core.cache import cache
from own_tasks import invoice
assert quorate.__file__.startswith(os.environ["PYTHONPATH"])
with quorate.django.client().lock("light"), transaction.atomic():
    cache.set("key", "cached")
    invoice.enqueue(cache.get("key"))
"""


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    folder = tmp_path_factory.mktemp("client")
    (wheel,) = WheelBuilder(str(DIRECTORY)).build(directory=str(folder), versions=["standard"])
    with zipfile.ZipFile(wheel) as files:
        files.extractall(folder / "site")
    (folder / "site/sitecustomize.py").write_text(WITHOUT_OTHER_PACKAGES)
    (folder / "site/light_app.py").write_text(APPLICATION)
    return folder / "site"


@pytest.fixture
def light_shop(shop, installed):
    shop.environment |= {"PYTHONPATH": str(installed), "RESULTS": "quorate://"}
    return shop


def test_it_has_five_dependencies_without_a_ceiling_and_the_extras_of_the_whole_package():
    light, whole = (tomllib.loads((path / "pyproject.toml").read_text())["project"] for path in (DIRECTORY, ROOT))
    requirements = [Requirement(line) for line in light["dependencies"]]
    assert [one.name for one in requirements] == ["msgspec", "google-crc32c", "xxhash", "sortedcontainers", "cronsim"]
    assert {specifier.operator for one in requirements for specifier in one.specifier} == {">="}
    extras = light["optional-dependencies"]
    assert {*extras.pop("worker"), *extras.pop("races")} <= set(whole["dependencies"])
    assert extras == {name: whole["optional-dependencies"][name] for name in extras}


def test_beside_the_whole_package_the_import_fails_with_the_remedy(installed, tmp_path):
    shutil.copytree(installed, tmp_path, dirs_exist_ok=True)
    command = [sys.executable, "-c", "import quorate"]
    assert subprocess.run(command, cwd=tmp_path, check=False).returncode == 0

    (tmp_path / "quorate_db-0.6.0.dist-info").mkdir()
    refused = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert refused.returncode == 1
    assert f"{sys.executable} -m pip uninstall --yes quorate-client quorate-db`" in refused.stderr


def test_celery_tasks_of_django_the_cache_and_locks_work(light_shop):
    backend = {"BACKEND": "quorate.django.tasks.QuorateBackend", "OPTIONS": {"LOCATION": light_shop.url}}
    cache = {"BACKEND": "quorate.django.cache.QuorateCache", "LOCATION": light_shop.url}
    light_shop.environment["SETTINGS"] = json.dumps({"TASKS": {"default": backend}, "CACHES": {"default": cache}})
    light_shop.run("check", "--deploy", "--database", "default")
    with light_shop.worker(), light_shop.start("django", "quorate_worker"):
        light_shop.call(USES_OF_DJANGO)
        light_shop.check("cases.Basics")
        wait_until(lambda: "cached" in light_shop.notes())


@pytest.mark.long
def test_a_tool_needs_only_the_url_of_the_broker(light_shop):
    exporter = f"import celery; print(celery.Celery(broker={light_shop.url!r}).connection().transport.driver_name)"
    with light_shop.worker():
        light_shop.call("record.delay('ready')")
        light_shop.wait_for("ready")
        del light_shop.environment["DJANGO_SETTINGS_MODULE"]
        assert "pong" in light_shop.python("-m", "celery", "-b", light_shop.url, "inspect", "ping", "--timeout=5")
    assert light_shop.python("-c", exporter).strip() == "quorate"


@pytest.mark.long
def test_the_extra_worker_runs_a_workflow(light_shop):
    assert "needs the extra `worker`" in light_shop.python("-m", "quorate", "worker", "light_app:app", status=1)
    light_shop.environment |= {"ABSENT": "", "QUORATE_AT": light_shop.cluster.at}
    program = "from light_app import *; print(app.sync.start(quadruple, 3).result(timeout=60))"
    with light_shop.start("quorate", "worker", "light_app:app"):
        assert light_shop.python("-c", program).strip() == "12"
    assert "install quorate-db" in light_shop.python("-m", "quorate", "up", status=1)


@pytest.mark.long
def test_each_module_loads_or_names_what_to_install(light_shop):
    apps = ("admin", "auth", "contenttypes")
    light_shop.environment |= {"ABSENT": "", "MORE_APPS": " ".join(f"django.contrib.{name}" for name in apps)}
    program = """
import importlib, pathlib, warnings, quorate, quorate.sync, pytest
warnings.filterwarnings("ignore", r"\\s*Eventlet is deprecated")
warnings.filterwarnings("ignore", module=r"dns\\.")  # Eventlet imports all of dnspython
root = pathlib.Path(quorate.__file__).parent
for path in sorted(root.rglob("*.py")):
    parts = [part for part in path.relative_to(root.parent).with_suffix("").parts if part != "__init__"]
    try:
        if parts[-1] not in ("__main__", "worker"):  # importing these runs them
            importlib.import_module(".".join(parts))
    except ImportError as error:
        if "install quorate-db" not in str(error) and error.name not in ("eventlet", "apsw"):
            print(path.relative_to(root), error)
with pytest.raises(ImportError, match="install quorate-db"):
    quorate.sync.open(":memory:")
with pytest.raises(ImportError, match="install quorate-db"):
    from quorate import check
"""
    assert light_shop.call(program) == ""
