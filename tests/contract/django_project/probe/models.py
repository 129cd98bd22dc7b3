from django.db import models
from django.db.models.functions import Lower, Now


class Row(models.Model):
    value = models.IntegerField(default=0)


class Tag(models.Model):
    name = models.CharField(max_length=20, unique=True)

    class Meta:
        constraints = (models.UniqueConstraint(Lower("name"), name="one_spelling"),)


class Post(models.Model):
    row = models.ForeignKey(Row, models.CASCADE, null=True)
    tags = models.ManyToManyField(Tag)
    views = models.PositiveIntegerField(default=0, db_index=True)
    doubled = models.GeneratedField(
        expression=models.F("views") * 2, output_field=models.IntegerField(), db_persist=True
    )
    data = models.JSONField(default=dict)
    created = models.DateTimeField(db_default=Now())
    slug = models.SlugField(default="a")

    class Meta:
        constraints = (models.CheckConstraint(condition=models.Q(slug__regex="^[a-z]+$"), name="plain_slug"),)


class Review(Post):
    price = models.DecimalField(max_digits=6, decimal_places=2, default=0)
