"""A Django project on Quorate. See docs/sql/django.md.

    python manage.py migrate
    python manage.py runserver
    python manage.py quorate_worker              # in another terminal
    curl -d item=tea http://127.0.0.1:8000/orders
    curl http://127.0.0.1:8000/orders

It keeps its data in the directory `data`. For a cluster, set SHOP_DATABASE=quorate://host:port,host:port/shop.
For a real PostgreSQL, see compose.yaml.
"""

import os
import sys

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")
    execute_from_command_line(sys.argv)
