"""The configuration file of Nautobot. The test sets everything else through its environment variables."""

from nautobot.core.settings import *  # noqa: F403

SECRET_KEY = "test"
ALLOWED_HOSTS = ["testserver"]
INSTALLATION_METRICS_ENABLED = False
RELEASE_CHECK_URL = ""
CELERY_HEALTH_PROBES_AS_FILES = True


class NoMigrations(dict):
    """Makes Django create the tables from the models, because the migrations take several minutes."""

    def __contains__(self, label):
        return True

    def __missing__(self, label):
        return None


MIGRATION_MODULES = NoMigrations()
