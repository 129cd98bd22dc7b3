"""Generated scripts have PostgreSQL's answers, with and without each index and the fast forms; and faults are found."""

import contextlib
import json

import pytest

from tests.contract.postgresql.generator import known_faults
from tests.contract.postgresql.generator.comparison import POSTGRESQL, Tally, compare, first_difference, shrunk
from tests.contract.postgresql.generator.fragments import text_of
from tests.contract.postgresql.generator.scripts import TOPICS, generate
from tests.contract.postgresql.generator.systems import PostgreSQL, run
from tests.contract.postgresql.server import new_database, newer_installation
from tests.releases.trees import FOURTH, ROOT, run_python, source_tree
from tests.searches import sized

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.fixture
def server(postgresql_url, topic):
    is_newer = TOPICS[topic].version > 15
    database = new_database(newer_installation) if is_newer else contextlib.nullcontext(postgresql_url)
    with database as url, contextlib.closing(PostgreSQL(url)) as connected:
        yield connected


@pytest.mark.parametrize("topic", TOPICS)
def test_a_script_has_the_answers_of_postgresql_with_and_without_each_index(server, topic):
    """Refusals, errors and empty results agree too easily, so their shares have limits."""
    if not server.knows(TOPICS[topic]):
        pytest.skip(f"the folder of PostgreSQL {TOPICS[topic].version} or later in NEWER_POSTGRESQL")
    tally = Tally()
    for seed in range(sized(quick=2, soak=25)):
        if difference := compare(server, generate(topic, seed), tally):
            pytest.fail(f"--topic {topic} --seed {seed}\n{shrunk(server, difference)}", pytrace=False)
    assert tally.share("refused") <= TOPICS[topic].refused_share_max, tally
    assert tally.share("invalid") <= 0.1, tally
    assert tally.share("answered") >= sized(quick=0.25, soak=0.4), tally


@pytest.mark.parametrize("topic", TOPICS)
def test_the_answers_of_postgresql_do_not_depend_on_its_plans(server, topic):
    scripts = [generate(topic, seed) for seed in range(sized(quick=1, soak=25))]
    usual = [run(server, script, {}) for script in scripts]
    for method in ("seqscan", "hashjoin", "hashagg", "material"):
        server.main.execute(f"SET enable_{method} = off")
    for script, expected in zip(scripts, usual, strict=True):
        difference = first_difference(script, POSTGRESQL, expected, run(server, script, {}))
        assert difference is None, str(difference)


def test_the_faults_of_an_earlier_release_are_found(postgresql_url):
    arguments = ["-m", known_faults.__name__, postgresql_url, *sized(quick=[], soak=["--shrink"])]
    found = json.loads(run_python(source_tree(FOURTH), *arguments, cwd=ROOT))
    for name in known_faults.FAULTS:
        assert found[name], f"not found: {name}"
        print(f"-- {name}: seed {found[name]['seed']}\n{found[name]['script']}")


def test_a_difference_shrinks_to_what_causes_it(postgresql_url):
    class WithoutRightJoins(PostgreSQL):
        def ask(self, connection, step):
            return super().ask(connection, step._replace(sql=text_of(step.sql).replace("RIGHT JOIN", "JOIN")))

    with contextlib.closing(WithoutRightJoins(postgresql_url)) as faulty:
        differences = (compare(faulty, generate("joins", seed), Tally()) for seed in range(20))
        whole = next(filter(None, differences))
        small = shrunk(faulty, whole)
    assert "RIGHT JOIN" in text_of(small.step.sql)
    assert len(small.script) == 2
    assert len(str(small)) < len(str(whole)) / 3
