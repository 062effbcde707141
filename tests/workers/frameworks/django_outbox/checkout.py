"""Enqueues one task that commits and one that rolls back, and prints the ID of the first."""

import django
from django.db import transaction

if __name__ == "__main__":
    django.setup()
    from django_outbox.tasks import driver

    with transaction.atomic():
        driver.enqueue()
        transaction.set_rollback(True)
    with transaction.atomic():
        print(driver.enqueue().id)
