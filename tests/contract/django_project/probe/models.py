from django.db import models


class Row(models.Model):
    value = models.IntegerField(default=0)
