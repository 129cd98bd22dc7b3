"""Payloads keep their types, and wrong ones are refused."""

from datetime import date

import pydantic
import pytest

from quorate.kernel.errors import BadPayload, UsageError
from quorate.services.values import decode, encode


class Order(pydantic.BaseModel, strict=True):
    due: date = pydantic.Field(alias="dueDate")


def test_pydantic_models_are_payloads() -> None:
    orders = [Order(dueDate=date(2026, 12, 24))]
    assert decode(encode(orders, "it"), list[Order], "it") == orders
    with pytest.raises(BadPayload, match="dueDate"):
        decode(b"[{}]", list[Order], "it")


def test_other_objects_are_refused() -> None:
    with pytest.raises(UsageError, match="type object"):
        encode(object(), "it")
