import django
from taskd_worker import App

django.setup()

from .tasks import TASKS  # noqa: E402

app = App("shop", capture_logs=True)
APP_TASKS = {name: app.task(retries=100, retry_backoff_max="1s")(task.func) for name, task in TASKS.items()}
