import uuid
from datetime import timedelta

from django.db import models
from django.db.models.functions import Lower, Now, Substr


class Customer(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid.UUID(int=7))


class Order(models.Model):
    customer = models.ForeignKey(Customer, models.CASCADE, null=True)
    name = models.CharField(max_length=5, db_index=True)
    seat = models.PositiveSmallIntegerField(null=True)
    price = models.DecimalField(max_digits=20, decimal_places=2, default=10)
    wait = models.DurationField(default=timedelta(days=1, microseconds=5))
    data = models.JSONField(default=dict)
    address = models.GenericIPAddressField(default="::1")
    at = models.DateTimeField(db_default=Now())
    folded = models.GeneratedField(
        expression=Lower(Substr("name", 2)), output_field=models.TextField(), db_persist=True
    )

    class Meta:
        unique_together = (("name", "seat"),)
        indexes = (models.Index(fields=["-price"], name="by_price"),)
        constraints = (
            models.UniqueConstraint(Lower("name"), name="one_name"),
            models.UniqueConstraint(fields=["seat"], deferrable=models.Deferrable.DEFERRED, name="one_seat"),
            models.CheckConstraint(condition=models.Q(price__gte=0, name__regex=r"^\w"), name="plain"),
        )
