import uuid

from django.db import models


class Account(models.Model):
    balance = models.IntegerField(default=0)
    nickname = models.TextField(default="")
    changed = models.DateTimeField(auto_now=True)


class Coupon(models.Model):
    uses_left = models.IntegerField(default=1)


class Order(models.Model):
    token = models.UUIDField(default=uuid.uuid4)
    coupon = models.ForeignKey(Coupon, models.CASCADE, null=True)
    is_confirmed = models.BooleanField(default=False)


class Tag(models.Model):
    name = models.TextField()


class UniqueTag(models.Model):
    name = models.TextField(unique=True)
