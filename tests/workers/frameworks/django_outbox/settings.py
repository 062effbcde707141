import json
import os
import sys

import django

if os.environ.get("SUITE_PSYCOPG2"):
    # Django prefers psycopg 3 if it can be imported.
    sys.modules["psycopg"] = None

SECRET_KEY = "test"
USE_TZ = True
INSTALLED_APPS = [
    "taskd_worker.django",
    "django_outbox",
    *(["django_tasks"] if django.VERSION < (6,) else []),
]
DATABASES = {"default": json.loads(os.environ["SUITE_DJANGO"])}
TASKS = {
    "default": {
        "BACKEND": "taskd_worker.django.TaskdBackend",
        "OPTIONS": {"NAME": os.environ["SUITE_APP"], "OUTBOX": "default"},
    }
}
