"""Tables in ranges: SQLite runs statements on virtual tables, whose rows are keys. See docs/sql/tables-in-ranges.md."""
