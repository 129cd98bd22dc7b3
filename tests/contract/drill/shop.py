"""A Django application under load. `shop.py URL` prints a line for each acknowledged order, until its input ends."""

import itertools
import os
import sys
import threading
import time

import django
from django.conf import settings
from django.core.cache import cache
from django.db import connection, models, transaction
from django.http import HttpResponse
from django.test import Client
from django.urls import path

import quorate

settings.configure(
    DATABASES={
        "default": {
            "ENGINE": "quorate.django.db" if quorate.__version__ == "0.2.0" else "quorate.django.postgresql",
            "NAME": sys.argv[1],
        }
    },
    CACHES={"default": {"BACKEND": "quorate.django.cache.QuorateCache"}},
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["testserver"],
    SECRET_KEY="drill",
)
django.setup()


class Product(models.Model):
    sold = models.IntegerField(default=0)

    class Meta:
        app_label = "shop"


class Order(models.Model):
    name = models.TextField(unique=True)

    class Meta:
        app_label = "shop"


class Review(models.Model):
    text = models.TextField()

    class Meta:
        app_label = "shop"


def order(_request, name):
    with transaction.atomic():
        created = Order.objects.create(name=name)
        Product.objects.update(sold=models.F("sold") + 1)
    cache.set(name, 1, timeout=None)
    return HttpResponse(str(created.pk))


urlpatterns = [path("order/<name>", order)]


def load():
    client = Client()
    for number in itertools.count():
        try:
            response = client.post(f"/order/{os.getpid()}-{number}")
            assert response.status_code == 200
        except Exception as error:
            print("failed", time.time(), repr(error), flush=True)
        else:
            print("ordered", time.time(), f"{os.getpid()}-{number}", response.content.decode(), flush=True)
        time.sleep(0.1)


match sys.argv[2:]:
    case ["create"]:
        with connection.schema_editor() as editor:
            for model in (Product, Order, Review):
                editor.create_model(model)
        Product.objects.create()
        Review.objects.bulk_create(Review(text=f"review {number}") for number in range(100))
    case ["drop"]:
        with connection.schema_editor() as editor:
            editor.delete_model(Review)
    case ["dump"]:
        print(*Review.objects.values_list("text", flat=True), sep="\n")
    case ["fill"]:
        with connection.schema_editor() as editor:
            editor.create_model(Review)
        Review.objects.bulk_create(Review(text=line.strip()) for line in sys.stdin)
    case _:
        threading.Thread(target=load, daemon=True).start()
        sys.stdin.read()
        os._exit(0)
