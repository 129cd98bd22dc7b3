"""The example with FastAPI, with the commands of its docstring."""

import socket
from pathlib import Path

import httpx
import pytest

from tests.contract.postgresql.server import new_database
from tests.contract.test_django import Project, wait_until

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_each_order_gets_one_invoice_also_if_the_site_starts_before_its_cluster(make_cluster, tmp_path):
    cluster = make_cluster(1)
    shop = Project(Path(__file__).parents[3] / "examples" / "fastapi_shop", "", "", tmp_path)
    with new_database() as url, socket.create_server(("127.0.0.1", 0)) as listener:
        shop.environment["DATABASE_URL"] = url.replace("postgresql:", "postgresql+asyncpg:")
        shop.environment["QUORATE_AT"] = cluster.at
        with shop.start("shop") as creation:
            assert creation.wait(120) == 0
        with (
            shop.start("uvicorn", f"--fd={listener.fileno()}", "shop:api", pass_fds=[listener.fileno()]),
            httpx.Client(
                base_url=f"http://127.0.0.1:{listener.getsockname()[1]}",
                headers={"Connection": "close"},
                timeout=120,
                trust_env=False,
            ) as site,
        ):
            assert site.post("/orders", json={"product": "tea", "quantity": 2}).json() == {"id": 1}
            assert site.post("/orders", json={"product": "tea", "quantity": 0}).status_code == 422
            assert site.get("/orders/1").json() == {"product": "tea", "invoices": []}
            assert site.get("/orders/2").status_code == 404
            cluster.start()
            with shop.start("quorate", "worker", "shop"):
                assert site.post("/orders", json={"product": "coffee", "quantity": 1}).json() == {"id": 2}
                assert wait_until(lambda: site.get("/orders/1").json()["invoices"]) == [900]
                assert wait_until(lambda: site.get("/orders/2").json()["invoices"]) == [790]
