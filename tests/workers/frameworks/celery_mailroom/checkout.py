"""Sends a mail for each argument, in a transaction that rolls back for `cancelled`."""

import sys

import django
from django.core import mail, management
from django.db import transaction

django.setup()
management.call_command("migrate", verbosity=0)
for subject in sys.argv[1:]:
    with transaction.atomic():
        mail.send_mail(subject, "Thank you.", "shop@example.org", ["ada@example.org"])
        transaction.set_rollback(subject == "cancelled")
