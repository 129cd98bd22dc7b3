"""The tables of the shop, and their sizes."""

from django.conf import settings
from django.db import models

LINE_COUNT = settings.LINE_COUNT
ORDER_COUNT = LINE_COUNT // 3
CUSTOMER_COUNT = LINE_COUNT // 15
PRODUCT_COUNT = LINE_COUNT // 60


class Customer(models.Model):
    """One for 15 lines."""

    id: int
    email = models.EmailField(unique=True)
    name = models.CharField(max_length=100)
    city = models.CharField(max_length=60)
    joined = models.DateTimeField()
    points = models.IntegerField()


class Product(models.Model):
    """One for 60 lines."""

    id: int
    sku = models.CharField(max_length=20, unique=True)
    title = models.CharField(max_length=100, db_index=True)
    description = models.TextField()
    price = models.DecimalField(max_digits=10, decimal_places=2)
    stock = models.IntegerField()


class Order(models.Model):
    """One for 3 lines."""

    id: int
    lines: "models.Manager[Line]"
    customer = models.ForeignKey(Customer, models.CASCADE, related_name="orders")
    token = models.UUIDField(unique=True)
    status = models.CharField(max_length=12, db_index=True)
    placed = models.DateTimeField(db_index=True)
    total = models.DecimalField(max_digits=12, decimal_places=2)
    recipient = models.CharField(max_length=100)
    city = models.CharField(max_length=60)
    details = models.JSONField()


class Line(models.Model):
    """A product in an order."""

    order = models.ForeignKey(Order, models.CASCADE, related_name="lines")
    product = models.ForeignKey(Product, models.PROTECT, related_name="lines")
    title = models.CharField(max_length=100)
    quantity = models.IntegerField()
    price = models.DecimalField(max_digits=10, decimal_places=2)


class Visit(models.Model):
    """A table without a relation to the others."""

    path = models.CharField(max_length=100)
