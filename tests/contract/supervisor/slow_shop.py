"""The example's shop with a page that lacks an index, and a request that forgets its transaction.

It takes the URL of a database. For each line of its input, it forgets a transaction and prints the id of that process.
"""

import os
import random
import sys
import threading
import time
from pathlib import Path

import django
from django.conf import settings
from django.core.management import call_command
from django.db import OperationalError, connection, transaction
from django.db.models import F
from psycopg.conninfo import conninfo_to_dict

MARKUP = "<img src=x onerror=alert(1)>\x1b[2J"


def repeat(request):
    while True:
        try:
            request()
        except OperationalError, django.db.InterfaceError:
            connection.close()
        time.sleep(random.uniform(0, 0.4))


def main(url):
    options = conninfo_to_dict(url)
    login = {name.upper(): options.pop(name) for name in ("user", "password", "host", "port")}
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options, **login}
    sys.path.insert(0, str(Path(__file__).parents[3] / "examples/django_shop"))
    settings.configure(DATABASES={"default": database}, INSTALLED_APPS=["shop"])
    django.setup()
    from shop.models import Counter, Order, Receipt

    def place_order():
        with transaction.atomic():
            counter = Counter.objects.select_for_update().get(name="orders")
            counter.last += 1
            counter.save()
            Receipt.objects.create(order=Order.objects.create(number=counter.last, item="kettle"))

    def show_orders():
        list(Order.objects.filter(item=f"item {random.randrange(9_000)}").order_by("-number")[:20])
        Order.objects.get(number=random.randrange(1, 9_000))

    call_command("migrate", verbosity=0)
    with connection.cursor() as cursor:
        cursor.execute("INSERT INTO shop_order (number, item) SELECT n, 'item ' || n FROM generate_series(1, 60000) n")
        cursor.execute(f'ANALYZE; SELECT 1 AS "{MARKUP}"')
    Counter.objects.create(name="orders", last=60_000)
    for request in (place_order, place_order, show_orders):
        threading.Thread(target=repeat, args=[request], daemon=True).start()
    for _line in sys.stdin:
        connection.close()
        connection.set_autocommit(False)
        columns = {f"one_of_many_columns_{number}": F("last") for number in range(60)}
        Counter.objects.select_for_update().annotate(**columns).get(name="orders")
        print(connection.connection.info.backend_pid, flush=True)
    os._exit(0)


if __name__ == "__main__":
    main(sys.argv[1])
