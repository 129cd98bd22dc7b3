"""Conditional requests are evaluated in the order of RFC 9110, section 13.2.2."""

from datetime import UTC, datetime

import pytest

from quorate.services.objects import ObjectInfo, downloads

INFO = ObjectInfo("prices.txt", 10, "new", datetime(2026, 3, 1, 12, 0, 5, 700_000, UTC))
BEFORE, SAME, AFTER = (f"Sun, 01 Mar 2026 12:00:0{second} GMT" for second in (4, 5, 6))


@pytest.mark.parametrize(
    ("asked", "status"),
    [
        ({"if-unmodified-since": BEFORE}, 412),
        ({"if-unmodified-since": "Sunday, 01-Mar-26 12:00:04 GMT"}, 412),
        ({"if-unmodified-since": "Sun Mar  1 12:00:04 2026"}, 412),
        ({"if-unmodified-since": SAME}, 206),
        ({"if-unmodified-since": AFTER}, 206),
        ({"if-unmodified-since": "Sun, 01 Mar 99999999999999999999 12:00:04 GMT"}, 206),
        ({"if-unmodified-since": f"{BEFORE}, {BEFORE}"}, 206),
        ({"if-unmodified-since": BEFORE, "if-match": '"old", "new"'}, 206),
        ({"if-unmodified-since": BEFORE, "if-none-match": '"new"'}, 412),
        ({"if-match": 'W/"new"'}, 412),
        ({"if-modified-since": BEFORE}, 206),
        ({"if-modified-since": SAME}, 304),
        ({"if-modified-since": AFTER}, 304),
        ({"if-modified-since": "yesterday"}, 206),
        ({"if-modified-since": SAME, "if-none-match": '"old"'}, 206),
        ({"if-range": 'W/"new"'}, 200),
        ({"if-range": BEFORE}, 200),
        ({"range": "bytes=10-"}, 416),
    ],
    ids=str,
)
def test_a_request_for_the_rest_gets_its_status_and_no_refusal_is_cached(asked, status):
    found = downloads.download_of(INFO, "GET", {"range": "bytes=4-"} | asked, 60)

    assert (found.status, found.headers["Cache-Control"]) == (status, "max-age=60" if status < 400 else "no-cache")
