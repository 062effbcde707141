from django.conf import settings
from django.db import models


class Entry(models.Model):
    key = models.TextField(primary_key=True)
    amount = models.DecimalField(max_digits=20, decimal_places=2)
    day = models.DateField()
    release = models.IntegerField(default=settings.RELEASE)

    class Meta:
        db_table = "entries"
