from django.db import connection

try:
    from django.tasks import task
except ImportError:
    from django_tasks import task


@task
def driver() -> str:
    return connection.Database.__name__
