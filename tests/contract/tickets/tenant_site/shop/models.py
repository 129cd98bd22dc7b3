from django.db import models


class Order(models.Model):
    name = models.TextField()


class Invoice(models.Model):
    order = models.ForeignKey(Order, models.CASCADE)
