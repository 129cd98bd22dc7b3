from django.db import models


class Coupon(models.Model):
    code = models.TextField(unique=True)
    uses_left = models.IntegerField(default=1)


class Order(models.Model):
    coupon = models.ForeignKey(Coupon, models.CASCADE)


class Gift(models.Model):
    pass
