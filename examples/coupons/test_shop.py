"""This test passes, but its view has a race. Find it with `pytest --find-races --races-postgresql`."""

from shop.models import Coupon


def test_a_coupon_is_used_once(db, client):
    Coupon.objects.create(code="tea", uses_left=1)
    assert client.post("/redeem/tea").status_code == 200
    assert client.post("/redeem/tea").status_code == 409
