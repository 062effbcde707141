"""Compares the Python SDK with Celery, Dramatiq and taskiq. See `docs/internals/benchmarks.md`."""
