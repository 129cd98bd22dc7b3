"""What the backend `quorate.django` can do beyond SQLite."""

from quorate.django.db import base as serial


class DatabaseFeatures(serial.DatabaseFeatures):
    """Adds row locks."""

    has_select_for_update = True
    has_select_for_update_nowait = True
    has_select_for_update_of = True
    has_select_for_update_skip_locked = True
    has_select_for_no_key_update = True
    test_db_allows_multiple_connections = True
