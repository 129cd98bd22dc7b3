"""pg_catalog and information_schema. Their rows are computed from the schema that a statement sees; none is stored.

The compiler turns each table into a call of one table-valued function of SQLite (`virtual_table.py`), so any query
can use them. `tables.txt` has their columns, `objects.py` numbers what a schema has, and the modules named `*_rows`
describe those objects. Only `layouts`, `values` and `virtual_table` are loaded before a statement needs a row.
"""
