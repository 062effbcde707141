"""Creates a conference whose call for papers has just closed, and runs the periodic command of pretalx."""

import importlib
from datetime import timedelta

import django
from django.apps import apps
from django.core.management import call_command
from django.utils.timezone import now
from django_scopes import scopes_disabled

django.setup()
call_command("migrate", verbosity=0)
importlib.import_module(
    "pretalx.common.models.settings"
).GlobalSettings().settings.update_check_enabled = False
with scopes_disabled():
    day = now().date() + timedelta(days=30)
    event = apps.get_model("event.Event").objects.create(
        name="Queues", slug="queues", email="chair@queues.test", date_from=day, date_to=day
    )
    event.log_action("pretalx.event.create")
    event.cfp.deadline = now()
    event.cfp.save()
call_command("runperiodic")
