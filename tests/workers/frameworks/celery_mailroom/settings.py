"""`MAILROOM` selects the package that sends the mail."""

import os
from datetime import timedelta

SECRET_KEY = "test"
USE_TZ = True
DATABASES = {
    "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "mailroom.sqlite", "OPTIONS": {"timeout": 60}}
}

CELERY_BROKER_TRANSPORT = "taskd_worker.celery:Transport"
CELERY_TASK_ACKS_LATE = True

if os.environ["MAILROOM"] == "django-celery-email-reboot":
    INSTALLED_APPS = ["djcelery_email", "taskd_worker.django"]
    EMAIL_BACKEND = "djcelery_email.backends.CeleryEmailBackend"
    CELERY_EMAIL_BACKEND = "celery_mailroom.smtp.Backend"
    CELERY_EMAIL_TASK_CONFIG = {"ignore_result": False, "default_retry_delay": 0}
    CELERY_RESULT_BACKEND = "taskd_worker.celery:Backend"
    CELERY_BROKER_TRANSPORT_OPTIONS = {"outbox": "default"}
else:
    INSTALLED_APPS = ["post_office", "django_celery_beat", "django_celery_results"]
    EMAIL_BACKEND = "post_office.EmailBackend"
    POST_OFFICE = {
        "BACKENDS": {"default": "celery_mailroom.smtp.Backend"},
        "CELERY_ENABLED": True,
        "MAX_RETRIES": 3,
        "RETRY_INTERVAL": timedelta(seconds=1),
    }
    CELERY_RESULT_BACKEND = "django-db"
    CELERY_BEAT_SCHEDULER = "django_celery_beat.schedulers:DatabaseScheduler"
    CELERY_BEAT_SCHEDULE = {"send": {"task": "post_office.tasks.send_queued_mail", "schedule": 1}}
