"""Moves a database in while it is used, and keeps a way back; see docs/decisions/0067-moves.md.

A move has two sides: the source, and its copy in the cluster. One of them is the writer, and the other follows through
a publication and a subscription of PostgreSQL. A trigger on each table, the fence, refuses writes on the follower.

record       what each side stores, and the rule that completes or undoes an interrupted switch
connections  connection strings, without showing a password
link         a lasting session through `psql`
side         one database: its record, its fence and its tables
stream       the changes of one side on their way to the other
pacing       whether a stream is stuck, how far it is behind, and whether its commits wait
table_locks  how a move locks a table that is in use
indexes      those of large tables, which are built after the copy
schema       whether both sides have the same definitions
derived      what no stream carries: sequences and materialized views
rows         whether both sides have the same rows, while one of them is written
obstacles    what would make a move fail, or harm the source; functions finds those in the bodies of functions
row_keys     how a follower finds a row; samples writes some rows in a rehearsal
cluster      how a process reaches the cluster's side, and the roles of a move there
move         both sides together
beginning    `import --live`; small_tables copies most tables at once
handover     `move switch` and `move back`; sessions compares their settings, and workers holds the tasks
ending       `move finish` and `move abandon`, and their forced forms
restores     a restored cluster never continues a move
health       what is wrong with a move
watch        what the primary does while no command runs
"""
