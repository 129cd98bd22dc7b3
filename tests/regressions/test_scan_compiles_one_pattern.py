"""SCAN compiled every repeated MATCH but charged only for the last, so one request could stall a node."""

from quorate.node.store.commands import arguments


def test_only_the_last_pattern_is_compiled(monkeypatch):
    compiled = []
    monkeypatch.setattr(arguments, "Glob", compiled.append)
    arguments.ScanOptions([b"SCAN", b"0", b"MATCH", b"a?", b"MATCH", b"b?"], 1)
    assert compiled == [b"b?"]
