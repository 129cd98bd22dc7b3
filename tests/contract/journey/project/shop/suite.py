import pytest

from shop.models import Product


@pytest.mark.django_db
def test_an_order_takes_from_the_stock(client):
    product = Product.objects.create(stock=5)

    assert client.post(f"/buy/{product.id}", {"reference": "first", "card": "good"}).status_code == 201
    assert Product.objects.get().stock == 4
