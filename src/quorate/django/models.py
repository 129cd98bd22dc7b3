"""The tables of tickets. They are models so that `migrate`, `flush` and `dumpdata` include them."""

from django.db import connections, models

__all__: list[str] = []


class _Rows(models.Manager[models.Model]):
    def using(self, alias: str | None) -> models.QuerySet[models.Model]:
        """Give `dumpdata` no rows in a project that has not migrated yet."""
        rows = super().using(alias)
        if self.model._meta.db_table in connections[rows.db].introspection.table_names():
            return rows
        return rows.none()


class Ticket(models.Model):
    """A call that a transaction has made to the cluster."""

    number = models.BigIntegerField()
    id = models.CharField(max_length=22, primary_key=True)
    line = models.CharField(max_length=32)
    call = models.BinaryField()
    payload = models.BinaryField()
    state = models.CharField(max_length=16)
    error = models.TextField()
    made_at = models.DateTimeField()
    due_at = models.DateTimeField()
    objects = _Rows()

    class Meta:
        db_table = "quorate_tickets"
        default_permissions = ()
        base_manager_name = "objects"
        indexes = (
            models.Index(fields=["state", "due_at"], name="quorate_tickets_due"),
            models.Index(fields=["number"], condition=models.Q(state="new"), name="quorate_tickets_new"),
            models.Index(
                fields=["line", "number"], condition=models.Q(state="new", line__gt=""), name="quorate_tickets_line"
            ),
        )


class Receipt(models.Model):
    """Says that the rows of a handler have committed."""

    key = models.CharField(max_length=64, primary_key=True)
    owner = models.TextField()
    result = models.BinaryField()
    due_at = models.DateTimeField()
    objects = _Rows()

    class Meta:
        db_table = "quorate_receipts"
        default_permissions = ()
        base_manager_name = "objects"
        indexes = (models.Index(fields=["due_at"], name="quorate_receipts_due"),)


class ClusterBinding(models.Model):
    """The one row that says where the tickets belong."""

    id = models.IntegerField(primary_key=True)
    source = models.TextField()
    cluster = models.TextField()
    name = models.TextField()
    database = models.TextField()
    objects = _Rows()

    class Meta:
        db_table = "quorate_binding"
        default_permissions = ()
        base_manager_name = "objects"
