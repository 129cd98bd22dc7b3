from django.contrib.postgres import fields
from django.db import models


class Stay(models.Model):
    days = fields.DateRangeField()
    extras = fields.ArrayField(fields.DateRangeField())


class Guest(models.Model):
    name = models.TextField(db_collation="sv-x-icu")


def report(cursor):
    cursor.execute("SELECT date_trunc('day', at), price * %s FROM shop_order WHERE id = %s", [2, 1])
    cursor.execute("SELECT price::money FROM shop_order")
