"""What each deployment of one project does. This also runs on release 0.6.0."""

import os

from django.db import connection, transaction
from shop import note

from quorate import Conflict
from quorate.django import client, exactly_once
from quorate.services import step, workflow

SITE = os.environ["SHOP_DATABASE"].rpartition("/")[2]


@step
@exactly_once
def ship(address: str) -> None:
    note(address)


@workflow
async def deliver(address: str) -> None:
    await ship(address)


def order(number):
    with transaction.atomic():
        client().start_in(connection, deliver, f"{SITE} {number}", id=f"order-{number}")
        client().queue("mails").put_in(connection, SITE)
        client().stream("orders").append_in(connection, SITE)


def look():
    """Print who has charged the order, and whether the lock is free."""

    @client().once(key="charge:7")
    def charge() -> str:
        return SITE

    try:
        with client().lock("report", wait=False):
            print(charge(), "free")
    except Conflict:
        print(charge(), "held")
