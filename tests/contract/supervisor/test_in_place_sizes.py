"""Upgrades in place of clusters with one, two and five members."""

import pytest

from tests.contract.supervisor.in_place_rig import assert_whole, in_place_rig, upgrade

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]


@pytest.mark.parametrize(
    ("member_count", "words"),
    [(1, "The cluster has one copy"), (2, "only a restore leads back"), (5, "stays stopped with PostgreSQL")],
    ids=["one", "two", "five"],
)
def test_all_members_get_the_new_version_and_the_plan_says_which_way_leads_back(member_count, words):
    with in_place_rig(node_count=member_count) as rig:
        if member_count < 3:
            assert "commits need all members" in upgrade(rig, "--keep-old", status=1)

        assert words in upgrade(rig)

        assert_whole(rig, rig.new)


def test_keys_that_only_the_new_version_finds_equal_cost_their_index_and_not_the_service():
    indexes = "SELECT indexrelid::regclass::text, indisvalid FROM pg_index WHERE indrelid = 'codes'::regclass"
    with in_place_rig(node_count=1) as rig:
        with rig.connect() as sql:
            sql.execute(f"""CREATE FUNCTION folded(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql
                AS $$BEGIN RETURN n * (current_setting('server_version_num')::int < {rig.new}0000)::int; END$$;
                CREATE TABLE codes AS SELECT generate_series(1, 2) AS n; CREATE UNIQUE INDEX code ON codes (folded(n))""")

        assert 'app.public.code: could not create unique index "code' in upgrade(rig, status=1)

        with rig.connect() as sql:
            assert sql.execute("SELECT count(*) FROM codes WHERE folded(n) = 0").fetchone() == (2,)
            assert sql.execute(indexes).fetchall() == [("code", False)]
            sql.execute("DELETE FROM codes WHERE n = 2")
            sql.execute("REINDEX INDEX CONCURRENTLY code")
            assert sql.execute(indexes).fetchall() == [("code", True)]
