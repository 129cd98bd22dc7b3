from django.db import models


class Product(models.Model):
    stock = models.IntegerField()


class Order(models.Model):
    product = models.ForeignKey(Product, models.CASCADE)
    reference = models.TextField()


class Invoice(models.Model):
    """It has no constraint, so that a second invoice, or one without an order, shows in the books."""

    reference = models.TextField()
