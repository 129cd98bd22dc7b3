"""A site of Flask and SQLAlchemy with one race for each kind of login. Each needs a rival that no test sends."""

import hashlib
import os

import flask
import jwt
import pytest
from sqlalchemy import ForeignKey, UniqueConstraint, create_engine, func, select
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, sessionmaker

engine = create_engine(os.environ["ROWS"].replace("postgresql:", "postgresql+psycopg:"))
Session = sessionmaker(engine)
app = flask.Flask(__name__)
app.secret_key = "for a test"
KEY = "a long key of the first user"


class Base(DeclarativeBase):
    id: Mapped[int] = mapped_column(primary_key=True)


class User(Base):
    __tablename__ = "users"
    email: Mapped[str] = mapped_column(unique=True)
    password: Mapped[str]


class ApiKey(Base):
    __tablename__ = "api_keys"
    digest: Mapped[str] = mapped_column(unique=True)
    user_id: Mapped[int] = mapped_column(ForeignKey("users.id"))


class Tag(Base):
    __tablename__ = "tags"
    __table_args__ = (UniqueConstraint("name"),)
    name: Mapped[str]


class Reader(Base):
    __tablename__ = "readers"
    address: Mapped[str]


def digest_of(key):
    return hashlib.sha256(key.encode()).hexdigest()


def with_session(client):
    with client.session_transaction() as session:
        session["user_id"] = 1
    return {}


request = flask.request
# How a test signs in, and how the site finds the user.
LOGINS = {
    "jwt": (
        lambda _: {"headers": {"Authorization": f"Bearer {jwt.encode({'sub': 'ann@shop.test'}, KEY)}"}},
        lambda: User.email == jwt.decode(request.authorization.token, KEY)["sub"],
    ),
    "session": (with_session, lambda: User.id == flask.session["user_id"]),
    "basic": (
        lambda _: {"auth": ("ann@shop.test", "secret")},
        lambda: (User.email == request.authorization.username) & (User.password == request.authorization.password),
    ),
    "key": (
        lambda _: {"headers": {"X-Api-Key": KEY}},
        lambda: User.id.in_(select(ApiKey.user_id).where(ApiKey.digest == digest_of(request.headers["X-Api-Key"]))),
    ),
}


def add_seats(login):
    columns = {"__tablename__": f"seat_{login}", "user_id": mapped_column(ForeignKey("users.id"), nullable=True)}
    seat = type(f"Seat_{login}", (Base,), columns)

    @app.post(f"/claim/{login}", endpoint=login)
    def claim():
        with Session.begin() as db:
            user, own = db.scalars(select(User).where(LOGINS[login][1]())).one(), db.get(seat, 1)
            if own.user_id not in (None, user.id):
                return "taken", 409
            own.user_id = user.id
        return ""

    return seat


SEATS = [add_seats(login) for login in LOGINS]


@app.post("/tags")
def add_tag():
    name = request.json["name"]
    with Session.begin() as db:
        if db.scalar(select(func.count()).where(Tag.name != name)) >= 3:
            return "full", 409
        db.execute(insert(Tag).values(name=name).on_conflict_do_nothing())
    return ""


@app.post("/readers")
def subscribe():
    with Session.begin() as db:
        if db.scalars(select(Reader).filter_by(address="ann@shop.test")).first() is None:
            db.add(Reader(address="ann@shop.test"))
    return ""


@pytest.fixture
def client():
    Base.metadata.drop_all(engine)
    Base.metadata.create_all(engine)
    with Session.begin() as db:
        db.add(User(id=1, email="ann@shop.test", password="secret"))
        db.flush()
        db.add_all([ApiKey(digest=digest_of(KEY), user_id=1), *(seat() for seat in SEATS)])
    return app.test_client()


@pytest.mark.parametrize("login", LOGINS)
def test_claim(client, login):
    assert client.post(f"/claim/{login}", **LOGINS[login][0](client)).status_code == 200


def test_tag(client):
    assert client.post("/tags", json={"name": "tea"}).status_code == 200


def test_subscribe(client):
    assert client.post("/readers").status_code == 200
