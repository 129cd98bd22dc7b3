"""The tables. No constraint prevents a repeated order or receipt, so that the checker would see one."""

from django.db import models


class Product(models.Model):
    """Something to buy."""

    name = models.TextField(primary_key=True)
    price_cents = models.IntegerField()
    stock = models.IntegerField()


class Account(models.Model):
    """The money of a buyer, or what the shop has earned with a product."""

    name = models.TextField(primary_key=True)
    cents = models.IntegerField()


class Order(models.Model):
    """A purchase, under a number that the buyer chose."""

    id: int
    buyer_id: str
    product_id: str
    number = models.IntegerField()
    buyer = models.ForeignKey(Account, models.PROTECT)
    product = models.ForeignKey(Product, models.PROTECT)
    quantity = models.IntegerField()
    stock_left = models.IntegerField()
    shipment_count = models.IntegerField(default=0)


class Receipt(models.Model):
    """What the task of an order writes."""

    order = models.ForeignKey(Order, models.PROTECT)
