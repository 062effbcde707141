import django

SECRET_KEY = "test"
USE_TZ = True
INSTALLED_APPS = ["mailer", *(["django_tasks"] if django.VERSION < (6,) else [])]
DATABASES = {
    "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "mailer.db"},
    "other": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"},
}
TASKS = {
    "default": {
        "BACKEND": "taskd_worker.django.TaskdBackend",
        "QUEUES": ["default", "bulk", "unserved"],
        "OPTIONS": {"NAME": "mailer", "TASK_OPTIONS": {"retries": 1, "retry_backoff": "1ms"}},
    }
}
