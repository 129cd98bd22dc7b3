"""A Django shop in its second year, on Quorate and on PostgreSQL. It needs Linux.

A ratio is processor time (web process and all server processes) over that of PostgreSQL, and includes Django's own
work. Both servers sync their writes. PostgreSQL has ICU's en-US order, no parallel workers and no JIT. It gets one
VACUUM ANALYZE after the load, in place of autovacuum; Quorate gets what it does by itself.

Most modules import the models, so a process calls `web.set_up_django` first.
"""
