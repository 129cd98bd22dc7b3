import time

import sentry_sdk
from shop.models import Invoice, Order

from quorate.django import exactly_once
from quorate.django.tasks import Retry, task_options
from quorate.django.tasks.framework import base


@base.task
@exactly_once
def invoice(order_id):
    sentry_sdk.set_user({"id": "a customer"})
    sentry_sdk.add_breadcrumb(message="invoicing")
    Order.objects.using("replica").count()
    Invoice.objects.create(order=Order.objects.get(id=order_id))
    time.sleep(0.3)


@base.task(takes_context=True)
@task_options(attempts=2)
def fail(context):
    if context.attempt == 1:
        raise Retry(0)
    raise KeyError("without a user")


@base.task
@task_options(timeout=0.1)
def outlast():
    sentry_sdk.set_user({"id": "slow"})
    time.sleep(0.5)
