from django.db import models


class Coupon(models.Model):
    code = models.CharField(max_length=20, unique=True)
    uses_left = models.IntegerField()


class Order(models.Model):
    coupon = models.ForeignKey(Coupon, on_delete=models.PROTECT)
