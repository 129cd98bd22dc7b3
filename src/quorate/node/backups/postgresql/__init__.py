"""The real PostgreSQL in the backups of its cluster; see docs/decisions/0059-one-moment-for-rows-and-jobs.md.

This file imports nothing, because the repository needs `formats`, and the other modules need the repository.

formats    moments, base backups, and the names of their objects
primary    the running PostgreSQL: a cut, its WAL, and `pg_basebackup`
blocks     stores the stream of a base backup by the hashes of its blocks
threads    works on a few blocks or pieces at a time
wal_writer   copies WAL to the repository
continuation   adds moments with their WAL to a backup; rounds decides when
bases      takes a base backup, or shares the last one; base_rule decides which
archiver   joins those for one archiver
stopped    takes the copy of a stopped node instead
archive    reads the moments and the WAL of a backup
recovery   turns a moment into a data directory, runs its server, and checks it
unpacking  writes the files of a base backup, which tar_stream takes from its blocks
wal_feed   gives that server its WAL; stops finds where a recovery to a time ends
attempts   what an interrupted recovery leaves for the next one
copies     copies the result to the other nodes
folders    lets the user of that server reach it
tickets    binds the tickets in that server to another cluster
founding   gives it to the nodes of a new cluster, or serves it as a private copy
"""
