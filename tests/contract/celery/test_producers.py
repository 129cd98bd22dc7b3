"""The producer's side of the transport. The claims are in `project/producer_cases.py`."""

import pytest

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_a_task_follows_its_transaction_however_it_is_sent(shop):
    shop.check("producer_cases")


@pytest.mark.long
def test_the_tests_of_a_project_count_only_its_own_hooks(shop):
    assert "Ran 1 test" in shop.run("test", "site_tests", "--noinput")


@pytest.mark.long
def test_delay_on_commit_survives_its_producer_also_as_its_first_task(shop):
    shop.call("with transaction.atomic(): transaction.on_commit(lambda: os._exit(0)); record.delay_on_commit('kept')")
    with shop.worker():
        shop.wait_for("kept")
