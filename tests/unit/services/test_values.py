"""Payloads keep their types, and wrong ones are refused."""

from datetime import date
from decimal import Decimal
from typing import Any

import pydantic
import pytest

import quorate.sync
from quorate.kernel.errors import BadPayload, Refused, UsageError
from quorate.services.values import decode, encode


class Order(pydantic.BaseModel, strict=True):
    due: date = pydantic.Field(alias="dueDate")


def test_pydantic_models_are_payloads() -> None:
    orders = [Order(dueDate=date(2026, 12, 24))]
    assert decode(encode(orders, "it"), list[Order], "it") == orders
    with pytest.raises(BadPayload, match="dueDate"):
        decode(b"[{}]", list[Order], "it")


class Basket(pydantic.BaseModel):
    count: int = pydantic.Field(1, serialization_alias="itemCount")
    token: pydantic.SecretStr | None = None
    notes: Any = None


def test_a_model_arrives_unchanged_or_is_refused() -> None:
    assert decode(encode(Basket(count=5, notes=(1, 2)), "it"), Basket, "it") == Basket(count=5, notes=(1, 2))
    with pytest.raises(UsageError, match="secrets"):
        encode(Basket(count=1, token=pydantic.SecretStr("t")), "it")


def test_a_job_and_an_event_keep_their_types_but_a_key_stays_plain_json() -> None:
    value = {"price": Decimal("4.50")}
    with quorate.sync.open(":memory:") as db:
        job = db.queue("orders").job(db.queue("orders").put(value))
        db.stream("orders").append(value)
        db.put("order", value)
        db.put("basket", Basket(count=1))

        assert [job.payload, *(event.payload for event in db.stream("orders").read())] == [value] * 2
        assert (db.get("order"), db.get("basket")[:10]) == (b'{"price":"4.50"}', b'{"itemCoun')


def test_a_model_can_be_a_configuration() -> None:
    with quorate.sync.open(":memory:") as db:
        settings = db.config("basket", Basket)
        settings.change(count=4)
        assert settings.now.count == 4


def test_a_handler_that_expects_the_payload_is_refused() -> None:
    def ship(order: Order) -> None: ...

    with quorate.sync.open(":memory:") as db, pytest.raises(UsageError, match=r"Job\[Order\]"):
        db.queue("orders").worker()(ship)  # type: ignore[arg-type]


def test_a_payload_type_that_cannot_be_read_is_refused_at_the_start() -> None:
    def ship(job: quorate.sync.SyncJob[str | date]) -> None: ...

    with quorate.sync.open(":memory:") as db, pytest.raises(UsageError, match="cannot be read"):
        db.queue("orders").worker()(ship)


def test_a_transaction_refuses_writes_after_its_block() -> None:
    with quorate.sync.open(":memory:") as db:
        with db.transaction() as tx:
            tx.put("a", 1)
        with pytest.raises(UsageError, match="has ended"):
            tx.put("b", 1)


def test_a_failed_command_undoes_its_transaction() -> None:
    with quorate.sync.open(":memory:") as db:
        db.put("text", "a")
        with pytest.raises(Refused, match="not an integer"), db.transaction() as tx:
            tx.put("other", 1)
            db.queue("mail").put_in(tx, "hello")
            tx.execute("INCR", "text")
        assert db.execute("KEYS", "*") == [b"text"]


def test_other_objects_are_refused() -> None:
    with pytest.raises(UsageError, match="type object"):
        encode(object(), "it")
