"""Read by the type checkers only: a project that has the stubs of Django."""

from typing import assert_type

from django.db import connection

from quorate.django import client, exactly_once


@exactly_once
def order(count: int) -> str:
    client().queue("mail").put_in(connection, count)
    client().stream("orders").append_in(connection, count)
    return "placed"


assert_type(order(1), str)
