from django.db import models


class Coupon(models.Model):
    code = models.TextField(unique=True)
    uses_left = models.IntegerField(default=1)


class Order(models.Model):
    coupon = models.ForeignKey(Coupon, models.CASCADE)


class Gift(models.Model):
    pass


class Booking(models.Model):
    note = models.TextField(default="")
    state = models.TextField(default="open")
    version = models.IntegerField(default=0)


class Wallet(models.Model):
    name = models.TextField(default="")
    balance = models.IntegerField(default=5)

    def save(self, **options):
        super().save(**options)

    @classmethod
    def current(cls):
        return cls.objects.get()


class Change(models.Model):
    old_state = models.TextField(default="")
    new_state = models.TextField(default="")


class Token(models.Model):
    key = models.TextField()
    status = models.TextField(default="new")
    secret = models.TextField(default="")
    booking = models.ForeignKey(Booking, models.DO_NOTHING, null=True)


class Member(models.Model):
    last_login = models.TextField(default="never")
    state = models.TextField(default="invited")
