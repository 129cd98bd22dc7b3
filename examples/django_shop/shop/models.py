"""The tables."""

from django.db import models


class Counter(models.Model):
    """The last number that was given out."""

    name = models.CharField(max_length=20, primary_key=True)
    last = models.PositiveIntegerField(default=0)


class Order(models.Model):
    """An order. Their numbers have no gaps, as those of invoices must not."""

    number = models.PositiveIntegerField(unique=True)
    item = models.CharField(max_length=100)


class Receipt(models.Model):
    """What a task writes for each order."""

    order = models.ForeignKey(Order, on_delete=models.CASCADE)
