"""A Django project whose functions are both Django tasks and tasks of an `App`."""
