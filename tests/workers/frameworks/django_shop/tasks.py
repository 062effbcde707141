import logging
from decimal import Decimal

from django.conf import settings
from django.db import transaction
from django_tasks import task
from taskd_worker import Fail

from .models import Entry

# This opens a connection before the process pool forks.
logging.getLogger(__name__).info("starting with %d entries", Entry.objects.count())


@task
def pay(number: int, amount: str, day: str) -> None:
    with transaction.atomic():
        Entry(f"debit-{number}", -Decimal(amount), day).save()
        Entry(f"credit-{number}", Decimal(amount), day).save()
        if number % 5 == 0:
            raise Fail("the card was declined")


TASKS = {"pay": pay}

if settings.RELEASE >= 2:

    @task
    def refund(number: int, amount: str, day: str) -> None:
        Entry.objects.create(key=f"refund-{number}", amount=-Decimal(amount), day=day)

    TASKS["refund"] = refund
