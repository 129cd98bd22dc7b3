"""Generated SQL, and generated programs of the ORM with Django's stock backend, get PostgreSQL's answers."""

import contextlib
import subprocess
import sys

import psycopg
import pytest
from psycopg.types.json import set_json_loads

from tests.contract.port.nodes import connect, new_port_database
from tests.contract.postgresql.generator.comparison import _against_postgresql
from tests.contract.postgresql.generator.scripts import TOPICS, generate
from tests.contract.postgresql.generator.systems import PostgreSQL, bound, run
from tests.searches import search

pytestmark = [pytest.mark.real, pytest.mark.slow]


class Port(PostgreSQL):
    def __init__(self, node):
        self._node = node

    @contextlib.contextmanager
    def empty_database(self):
        url = new_port_database(self._node)
        with connect(url, prepare_threshold=None, cursor_factory=psycopg.RawCursor) as main, connect(url) as other:
            set_json_loads(bytes.decode, main)
            main.execute("CREATE EXTENSION pg_trgm")
            yield main, other


@pytest.mark.parametrize("topic", search([name for name, one in TOPICS.items() if one.version <= 15], quick_count=0))
def test_generated_scripts(node, peer_url, topic):
    script = generate(topic, 1)
    with contextlib.closing(PostgreSQL(peer_url)) as postgresql:
        difference = _against_postgresql(postgresql, script, run(Port(node), script, {}))
    assert not difference, f"{bound(difference.step)}\n{difference.expected}\n{difference.found}"


@pytest.mark.long
def test_generated_programs_of_the_orm(url, peer_url):
    count = 1_000
    command = [sys.executable, "-m", "tests.contract.postgresql.orm_comparison", url, peer_url, "1", str(count)]
    *differences, answer_count = subprocess.check_output(command, text=True, timeout=600).splitlines()
    assert not differences, "\n".join(differences)
    assert int(answer_count) > 0.7 * count
