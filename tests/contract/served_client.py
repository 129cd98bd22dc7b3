"""Uses the cluster at its import, which a server of `test_web_servers.py` may do before its fork and before gevent."""

import os

import quorate.sql
import quorate.sync

URL = os.environ["CLUSTER"]
db = quorate.sync.connect(URL)
with quorate.sql.open(f"{URL}/site", isolation="read committed") as sql:
    for _ in range(20):  # frequent calls open further sockets
        db.get("warm")
        sql.execute("UPDATE total SET n = n")
