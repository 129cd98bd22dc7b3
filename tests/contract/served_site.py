"""A Django site for `test_web_servers.py`."""

import os

if os.environ.get("PATCH_FIRST"):
    import gevent.monkey

    gevent.monkey.patch_all()

from django.conf import settings
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.db import connection, transaction
from django.http import HttpResponse
from django.urls import path
from served_client import URL, db

settings.configure(
    DATABASES={"default": {"ENGINE": "quorate.django.postgresql", "NAME": f"{URL}/site"}},
    CACHES={"default": {"BACKEND": "quorate.django.cache.QuorateCache"}},
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    DEBUG_PROPAGATE_EXCEPTIONS=True,
)
application = get_wsgi_application()


def visit(_request, number):
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute("INSERT INTO visits (number) VALUES (%s)", [number])
        cursor.execute("UPDATE total SET n = n + 1")  # others wait for this row
        cache.set(f"visit{number}", number)
    with db.lock("counter"):
        db.put("count", str(int(db.get("count") or 0) + 1))
    return HttpResponse(cache.get(f"visit{number}"))


urlpatterns = [path("<int:number>", visit)]
