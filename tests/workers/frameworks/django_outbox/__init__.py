"""A Django project with an outbox, and the tests that its developers would write."""
