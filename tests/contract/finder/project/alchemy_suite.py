import os

import pytest
from sqlalchemy import create_engine, text

engine = create_engine(os.environ["ROWS"].replace("postgresql:", f"postgresql+{os.environ.get('DRIVER')}:"))


@pytest.fixture(autouse=True)
def _account():
    with engine.begin() as connection:
        connection.execute(text("CREATE TABLE IF NOT EXISTS account (id int PRIMARY KEY, balance int)"))
        connection.execute(text("DELETE FROM account"))
        connection.execute(text("INSERT INTO account VALUES (1, 0)"))


def deposit(number: int, body: dict):
    with engine.begin() as connection:
        balance = connection.scalar(text(f"SELECT balance FROM account WHERE id = {number}")) + body["amount"]
        connection.execute(text(f"UPDATE account SET balance = {balance} WHERE id = {number}"))
    return {"balance": balance}


def test_flask():
    import flask

    app = flask.Flask(__name__)
    app.post("/bank/<int:number>")(lambda number: deposit(number, flask.request.json))
    with app.app_context(), app.test_client() as client:
        assert client.post("/bank/1", json={"amount": 5}).json == {"balance": 5}


def test_two_routes_and_a_template(tmp_path):
    import flask
    import jinja2

    def close():
        with engine.begin() as connection:
            connection.execute(text("UPDATE account SET balance = -100 WHERE id = 1"))
        return flask.render_template("closed")

    def round_up():
        with engine.begin() as connection:
            balance = connection.scalar(text("SELECT balance FROM account WHERE id = 1"))
            connection.execute(text(f"UPDATE account SET balance = {balance | 1} WHERE id = 1"))
        return ""

    app = flask.Flask(__name__)
    app.jinja_options = {
        "bytecode_cache": jinja2.FileSystemBytecodeCache(tmp_path),
        "loader": jinja2.DictLoader({"closed": "closed"}),
        "cache_size": 0,
    }
    app.post("/close")(close)
    app.post("/round")(round_up)
    assert [app.test_client().post(path).status_code for path in ("/close", "/round")] == [200, 200]


def test_starlette():
    from fastapi import APIRouter, FastAPI
    from fastapi.testclient import TestClient

    router = APIRouter()
    router.post("/{number}")(deposit)
    app = FastAPI()
    app.include_router(router, prefix="/bank")
    with TestClient(app) as client:
        assert client.post("/bank/1", json={"amount": 5}).json() == {"balance": 5}


def test_a_write_that_is_never_committed():
    import flask

    def show():
        with engine.connect() as connection:
            balance = connection.scalar(text("SELECT balance FROM account WHERE id = 1"))
            connection.execute(text(f"UPDATE account SET balance = {balance + 1} WHERE id = 1"))
        return ""

    app = flask.Flask(__name__)
    app.get("/show")(show)
    assert app.test_client().get("/show").status_code == 200
