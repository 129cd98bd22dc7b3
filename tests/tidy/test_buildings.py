"""The structure that `make layers` cannot express."""

import graphlib
import inspect
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import grimp
import pytest

from quorate.api import SyncDatabase
from quorate.api.blocking.services import SyncServices
from quorate.base.common.commands import Command, Hold, transaction
from quorate.base.common.key_positions import POSITIONS, routing_keys
from quorate.kernel.stored_names import MOVED
from quorate.node.store import COMMANDS, named_keys
from quorate.node.store.commands import stored_keys
from quorate.services import Client
from quorate.services.methods import ServiceMethods


@pytest.fixture(scope="module")
def imports():
    """Also those inside functions and below TYPE_CHECKING."""
    graph = grimp.build_graph("quorate", cache_dir=None)
    return {name: graph.find_modules_directly_imported_by(name) - {name} for name in graph.modules}


def test_no_files_import_each_other_in_a_circle(imports):
    assert len(list(graphlib.TopologicalSorter(imports).static_order())) == len(imports) > 1000


def test_no_import_is_hidden_from_that_check():
    files = Path(__file__).parents[2].glob("src/**/*.py")

    assert [file.name for file in files if 'import_module("quorate' in file.read_text(encoding="utf-8")] == []


def test_no_module_has_a_path_that_stored_names_lead_away_from(imports):
    assert {old for old in MOVED if f"quorate.{old}" in imports} == set()


def test_every_package_has_a_layer(imports):
    settings = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text(encoding="utf-8"))
    layers = re.findall(r"[\w.]+", " ".join(settings["tool"]["importlinter"]["contracts"][0]["layers"]))
    packages = {match[1] for name in imports if (match := re.match(r"quorate\.((?:node\.|base\.)?\w+)", name))}

    assert packages - set(layers) == {"node", "base"}


@pytest.mark.parametrize(("offered", "defined"), [(Client, ServiceMethods), (SyncDatabase, SyncServices)])
def test_a_client_has_the_methods_of_all_services(offered, defined):
    methods = {name: one for name, one in inspect.getmembers(defined) if not name.startswith("__")}

    assert {name: getattr(offered, name) for name in methods} == methods


@pytest.mark.parametrize(
    "check",
    [
        "'attempts' in inspect.signature(inspect.getattr_static(SyncDatabase, 'queue')).parameters",
        "hasattr(mock.create_autospec(Client).start, 'assert_awaited')",
        "'*workflows' in pydoc.plaintext.document(SyncDatabase).partition('workflow_worker(')[2][:40]",
    ],
)
def test_tools_see_the_methods_of_services_before_their_first_use(check):
    program = f"""if True:
        import inspect, pydoc, sys
        from unittest import mock
        from quorate.services import Client
        from quorate.sync import SyncDatabase
        print("quorate.services.methods" in sys.modules, {check})"""

    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "False True\n"


def test_clients_and_nodes_find_keys_at_the_same_positions():
    declared = {
        name: (spec.first_key, spec.last_key, spec.step, spec.count_at, spec.names_tenure)
        for name, spec in COMMANDS.items()
    }
    assert declared == POSITIONS

    for rest in ("", "a", "2 2 a b c", "STREAMS a b 0 0", "GROUP streams c STREAMS a >"):
        calls = [Command(0, [name, *rest.encode().split()]) for name in COMMANDS]
        for call in [*calls, transaction(0, [(0, b"watched", 1)], calls, [Hold(b"lock", 1)])]:
            assert routing_keys(call.args) == named_keys(call)
            assert routing_keys(call.args, with_locks=False) == stored_keys(call)
