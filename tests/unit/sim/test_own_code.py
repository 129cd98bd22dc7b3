"""Libraries are recognised wherever they are installed."""

from quorate.sim.own_code import is_own_code


def test_only_files_that_an_installer_has_recorded_belong_to_libraries(tmp_path):
    """As after `pip install --target .`, which puts libraries next to the program, and `pip install -e .`."""
    records = {"pool-1.0": 'pool/deep/queue.py,sha256=x,1\n\n"a,b.py",,\n', "shop-1.0": "__editable__.shop.pth,,\n"}
    for name, record in records.items():
        (tmp_path / f"{name}.dist-info").mkdir()
        (tmp_path / f"{name}.dist-info" / "RECORD").write_text(record)
    (tmp_path / "broken-1.0.dist-info").mkdir()
    files = {"pool/deep/queue.py": False, "a,b.py": False, "shop/main.py": True, "pool/mine.py": True}
    assert {name: is_own_code(str(tmp_path / name)) for name in files} == files
