"""The oldest ENGINE, `quorate.django.db`. It has the SQL of SQLite, and its `atomic()` blocks take turns."""
