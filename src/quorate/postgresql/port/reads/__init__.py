"""The read port, for reports on standbys. docs/postgresql/reports.md has its behaviour.

In the owner:

routes      listens, and leads each reader to a standby or to the primary
choice      chooses the standbys for new readers (no I/O)
standby     serves readers from the server of this node
questions   what a standby's port asks the primary's port, and both sides of that
gate        decides when the requests and replies of readers may pass (no I/O)
needs       passes the waits of the relays to that gate, and its releases back
cancels     finds the port that has the session of a cancel

In a relay:

connection  one reader, and the bytes that are held for it
"""
