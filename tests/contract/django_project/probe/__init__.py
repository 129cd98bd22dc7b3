"""A Django app whose own tests check the backends. `test_django.py` runs them with the runner of Django."""
