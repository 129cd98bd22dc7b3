"""Makes a transaction of a few rows take the paths of one with millions."""

from quorate.sql.concurrent import commits, following, key_uses, large_runs, packs, spooled, spooled_rows, transaction
from quorate.sqlbase.core import messages


def lower_limits(monkeypatch, large_row_count=3):
    monkeypatch.setattr(following, "ROW_COUNT_MIN", 1)
    monkeypatch.setattr(following, "FOREIGN_COUNT_MIN", 8)
    monkeypatch.setattr(following, "PIECE_BYTES", 40)
    monkeypatch.setattr(spooled, "MEMORY_BYTES_MAX", 1_000)
    monkeypatch.setattr(packs, "MEMORY_BYTES_MAX", 30)
    monkeypatch.setattr(spooled_rows, "FEW_COUNT", 2)
    monkeypatch.setattr(key_uses, "PART_KEY_COUNT", 2 * large_row_count)
    monkeypatch.setattr(transaction, "PACK_KEY_COUNT", 1)
    monkeypatch.setattr(large_runs, "ROW_COUNT_MIN", large_row_count)
    monkeypatch.setattr(large_runs, "PART_ROW_COUNT", 2)
    monkeypatch.setattr(commits, "BRANCH_ROW_COUNT", 3)
    monkeypatch.setattr(messages, "ROW_COUNT_MAX", 2)
