"""A proof stops a client in C before it sends."""

import array

from quorate.races import native_clients, race


def test_an_existing_handle_of_an_immutable_class_is_stopped(monkeypatch, tmp_path):
    monkeypatch.setitem(native_clients._SENDERS, "array", {"array": ("tofile",)})
    handle = array.array("B", b"charge")
    with (tmp_path / "sent").open("wb", buffering=0) as file:
        card = race(lambda: handle.tofile(file))

    assert "uses the network through array" in card.obstacle
    assert (tmp_path / "sent").read_bytes() == b""
