"""What gunicorn loads, once, before it forks. The first start creates the tables."""

from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.db import connection

from quorate.lab.demo.terms import OPENING_CENTS, OPENING_STOCK, PRICES_CENTS


def _open_shop() -> None:
    from quorate.lab.demo.shop.models import Account, Product

    call_command("migrate", run_syncdb=True, skip_checks=False)
    products = [Product(name, cents, OPENING_STOCK) for name, cents in PRICES_CENTS.items()]
    Product.objects.bulk_create(products, ignore_conflicts=True)
    Account.objects.bulk_create([Account(*item) for item in OPENING_CENTS.items()], ignore_conflicts=True)
    connection.close()


application = get_wsgi_application()
_open_shop()
