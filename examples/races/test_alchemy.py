"""Races that SQLAlchemy applications have had. Run the proofs with `pytest -s test_alchemy.py`."""

import contextlib

import pytest
from sqlalchemy import create_engine, func, select
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from quorate.races import race


class Base(DeclarativeBase):
    pass


class Machine(Base):
    __tablename__ = "machines"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str] = mapped_column(unique=True)


@pytest.fixture
def engine(tmp_path):
    engine = create_engine(f"postgresql+quorate:///fleet?directory={tmp_path}")
    Base.metadata.create_all(engine)
    with Session(engine) as session, session.begin():
        session.add(Machine(name="first"))
    yield engine
    engine.dispose()


def register(engine, name):
    with Session(engine) as session, session.begin():
        if session.scalar(select(Machine).filter_by(name=name)) is None:
            session.add(Machine(name=name))


def test_check_then_insert(engine):
    def fixed():
        with contextlib.suppress(IntegrityError):
            register(engine, "new")

    card = race(lambda: register(engine, "new"), lambda: register(engine, "new"))
    print(card)
    assert card.verdict == "refuted"
    assert "catch IntegrityError" in card.summary()
    race(fixed, fixed).check()


def launch(engine, name):
    with Session(engine) as session, session.begin():
        if session.scalar(select(func.count(Machine.id))) < 2:
            session.add(Machine(name=name))


@pytest.mark.parametrize(("level", "verdict"), [("REPEATABLE READ", "refuted"), ("SERIALIZABLE", "held")])
def test_limit_exceeded(engine, level, verdict):
    engine = engine.execution_options(isolation_level=level)
    card = race(lambda: launch(engine, "a"), lambda: launch(engine, "b"))
    print(card)
    assert card.verdict == verdict
