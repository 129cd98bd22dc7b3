import pytest

from tests.contract.live_import.sites import Site, running_source
from tests.contract.supervisor.conftest import PROGRAMS
from tests.contract.supervisor.rig import new_rig

# The programs of the source, and those of the cluster.
VERSIONS = {"system": (None, None)}
if newer := PROGRAMS.get("newer"):
    VERSIONS |= {"newer": (newer, newer), "upgrade": (None, newer)}


@pytest.fixture(scope="module")
def node_count():
    return 3


@pytest.fixture(scope="module", params=VERSIONS)
def servers(request, node_count):
    of_source, of_cluster = VERSIONS[request.param]
    with new_rig(node_count, of_cluster) as rig, running_source(of_source) as source:
        for machine in rig.machines.values():
            machine.configure({"wal_level": "logical"})
        yield rig, source


@pytest.fixture
def site(servers, request):
    """A database of its own in a source that the tests of a file share, and a cluster that is whole."""
    rig, source = servers
    with rig.showing_logs(), source.showing_log():
        rig.heal()
        yield Site(rig, source, request.node.originalname.removeprefix("test_")[:40])
