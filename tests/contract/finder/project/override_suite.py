"""A site of FastAPI whose tests override the present user, each in another way. Each race needs a second user."""

import os
from typing import Annotated

import pytest
from fastapi import Depends, FastAPI, HTTPException
from fastapi.testclient import TestClient
from sqlalchemy import ForeignKey, create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

engine = create_engine(os.environ["ROWS"].replace("postgresql:", "postgresql+psycopg:"))
api = FastAPI()
WAYS = ("row", "loaded", "detached", "claims")


class Base(DeclarativeBase):
    id: Mapped[int] = mapped_column(primary_key=True)


class User(Base):
    __tablename__ = "users"
    email: Mapped[str] = mapped_column(unique=True)


def get_db():
    raise NotImplementedError


def get_current_user():
    raise NotImplementedError


Db = Annotated[Session, Depends(get_db)]


def add_seats(way):
    columns = {"__tablename__": f"seat_{way}", "user_id": mapped_column(ForeignKey("users.id"), nullable=True)}
    seat = type(f"Seat_{way}", (Base,), columns)

    @api.post(f"/claim/{way}")
    def claim(db: Db, user: Annotated[object, Depends(get_current_user)]):
        key, own = int(user["sub"]) if way == "claims" else user.id, db.get(seat, 1)
        if own.user_id not in (None, key):
            raise HTTPException(409)
        own.user_id = key
        db.commit()

    return seat


SEATS = [add_seats(way) for way in WAYS]


@pytest.fixture
def db():
    Base.metadata.drop_all(engine)
    Base.metadata.create_all(engine)
    with Session(engine) as db:
        api.dependency_overrides = {get_db: lambda: db}
        yield db


@pytest.mark.parametrize("way", WAYS)
def test_claim(db, way):
    async def claims():
        return {"sub": "1", "email": "ann@shop.test"}

    def loaded(own: Db):
        return own.get(User, key)

    db.add_all([user := User(id=(key := 1), email="ann@shop.test"), *(seat() for seat in SEATS)])
    db.commit()
    if way == "detached":
        db.refresh(user)
        db.expunge(user)
    api.dependency_overrides[get_current_user] = {"loaded": loaded, "claims": claims}.get(way, lambda: user)

    assert TestClient(api).post(f"/claim/{way}").status_code == 200
