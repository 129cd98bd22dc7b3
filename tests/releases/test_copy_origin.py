"""The key `origin` of a copied database, in format 1, stays readable."""

from pathlib import Path

from quorate.sql.undo.databases import CopyOrigin
from quorate.sqlbase.core import Layout, decode


def test_it_keeps_its_name_and_fields():
    stored = Path(__file__).with_name("sql-origin-1.bin").read_bytes()
    assert Layout("copy").origin == b"quorate:sql:{copy}:origin"
    assert decode(stored, CopyOrigin) == CopyOrigin(name="shop", sequence=41, copy_tag=b"12345678")
