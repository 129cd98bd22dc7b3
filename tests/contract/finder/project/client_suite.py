from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import flask
import pytest
from alchemy_suite import _account, engine  # noqa: F401
from sqlalchemy import text


def draw_ticket():
    """The row is always right, but two requests can get the same number."""
    with engine.begin() as connection:
        number = connection.scalar(text("SELECT balance FROM account"))
        connection.execute(text("UPDATE account SET balance = balance + 1"))
    return number


@pytest.mark.parametrize("client", ["flask", "webtest"])
def test_cookie(client):
    from webtest import TestApp

    app = flask.Flask(__name__)
    app.post(f"/{client}")(lambda: ("", {"Set-Cookie": f"ticket={draw_ticket()}"}))
    assert (app.test_client() if client == "flask" else TestApp(app)).post(f"/{client}").status_code == 200


def test_cookie_of_a_session():
    from starlette.middleware.sessions import SessionMiddleware
    from starlette.responses import Response
    from starlette.routing import Route, Router
    from starlette.testclient import TestClient

    def view(request):
        request.session["ticket"] = draw_ticket()
        return Response()

    app = SessionMiddleware(Router([Route("/starlette", view, methods=["POST"])]), "secret")
    assert TestClient(app).post("/starlette").status_code == 200


def test_grpc():
    import grpc

    def charge(message, _context):
        with Path("charges").open("ab") as file:
            file.write(message)
        return b""

    handler = grpc.method_handlers_generic_handler("Bank", {"Charge": grpc.unary_unary_rpc_method_handler(charge)})
    server = grpc.server(ThreadPoolExecutor(1), [handler])
    server.add_insecure_port("unix:bank")
    server.start()
    with grpc.insecure_channel("unix:bank") as channel:
        app = flask.Flask(__name__)
        app.post("/pay", endpoint="pay")(lambda: channel.unary_unary("/Bank/Charge")(b"charge\n"))
        app.post("/draw")(lambda: str(draw_ticket()))
        assert [app.test_client().post(path).status_code for path in ("/pay", "/draw")] == [200, 200]
    server.stop(None)
