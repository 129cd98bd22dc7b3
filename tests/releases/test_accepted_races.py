"""A file of accepted findings from 0.5.0 accepts all that it did, also after lines of format 2 were added to it."""

import shutil
from pathlib import Path

from quorate.races.finder.accepted import add_accepted, line_of, read_accepted
from quorate.races.finder.witnesses import Operation

FORMAT_1 = Path(__file__).with_name("accepted-races-1.txt")
ENTRIES = [
    "crash POST /redeem/<int:shop> -> shop_order",
    "race POST /cancel/<int:pk> + POST /edit/<int:pk> -> shop_booking",
    "race POST /graphql -> shop_wallet",
    "race POST /visit -> cache :#:visits",
]
WITHDRAW = Operation("graphql > withdraw", frozenset({"balance"}))


def test_a_line_of_format_1_accepts_every_operation_of_its_route(tmp_path):
    path = Path(shutil.copy(FORMAT_1, tmp_path))
    before = read_accepted(path)

    add_accepted(path, [line_of("race POST /graphql -> shop_order", WITHDRAW)])

    assert path.read_text().startswith(FORMAT_1.read_text().replace("format 1", "format 2"))
    for accepted in (before, read_accepted(path)):
        assert all(accepted.has(entry, operation) for entry in ENTRIES for operation in (WITHDRAW, Operation()))
        assert not accepted.has("race POST /graphql -> shop_order", Operation())
