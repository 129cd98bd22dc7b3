import os
import socket
import sys

import pytest
from django.core.wsgi import get_wsgi_application
from django.db import transaction
from django.test import TestCase
from rest_framework.test import APIClient
from shop.models import Coupon, Gift, Order


@pytest.fixture(scope="session", autouse=True)
def _rows_of_a_migration(django_db_setup, django_db_blocker):
    with django_db_blocker.unblock():
        Coupon.objects.get_or_create(code="welcome")


class Basic(TestCase):
    @classmethod
    def setUpTestData(cls):
        Coupon.objects.create(code="tea")
        transaction.on_commit(lambda: os._exit(9))

    def test_two_coupons(self):
        assert self.client.get("/count").content == b"2"
        with self.assertNumQueries(5):
            self.client.post("/locked", {"code": "welcome"})
        with self.subTest():
            assert self.client.post("/redeem/1", {"code": "tea"}).status_code == 200
        assert Order.objects.count() == 2


@pytest.fixture
def redeemed(db, client):
    return client.post("/redeem/2", {"code": "welcome"})


def test_more_in_a_fixture(redeemed, client):
    assert client.post("/redeem/2", {"code": "welcome"}).status_code == 409


@pytest.mark.django_db
def test_more_with_rest_framework():
    client = APIClient()
    client.force_authenticate(Gift.objects.create())
    assert client.post("/api", {"code": "welcome"}, format="json").status_code == 200


@pytest.mark.django_db(transaction=True)
def test_more_with_webtest():
    from webtest import TestApp

    Coupon.objects.create(code="tea")
    assert TestApp(get_wsgi_application()).post("/redeem/3", {"code": "tea"}).status_int == 200


@pytest.mark.parametrize("how", ["file", "process", "network"])
def test_gap_outside(db, client, how):
    with socket.create_server(("127.0.0.1", 0)) as server:
        assert client.post(f"/export/{server.getsockname()[1] if how == 'network' else how}").status_code == 200
    if how == "process":
        assert client.post("/locked", {"code": "welcome"}).status_code == 200


def test_gap_failure(db, client):
    assert client.post("/locked", {"code": "welcome"}).status_code == 404


def test_exit_in_the_second_process(db, client):
    if "quorate.races.finder.rerun" in sys.modules:
        pytest.exit("no second time", 7)
    assert client.post("/locked", {"code": "welcome"}).status_code == 200


def test_two_routes(db, client):
    Coupon.objects.create(code="tea")
    assert client.post("/locked", {"code": "welcome"}).status_code == 200
    assert client.post("/redeem/1", {"code": "tea"}).status_code == 200
