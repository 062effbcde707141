import os

RELEASE = int(os.environ["SHOP_RELEASE"])

SECRET_KEY = "test"
ALLOWED_HOSTS = ["127.0.0.1"]
INSTALLED_APPS = ["django_tasks", "django_shop"]
ROOT_URLCONF = "django_shop.urls"
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": "postgres",
        "CONN_MAX_AGE": None,
        "CONN_HEALTH_CHECKS": True,
    }
}
TASKS = {
    "default": {
        "BACKEND": "taskd_worker.django.TaskdBackend",
        "OPTIONS": {"NAME": "shop", "TASK_OPTIONS": {"retries": 100, "retry_backoff_max": "1s"}},
    }
}
