"""`quorate demo`: a Django shop on three real nodes, under concurrent buyers and faults, with a checked verdict.

shop        the application, an ordinary Django project
rows        where it keeps its rows
deployment  its processes: the nodes, gunicorn and the workers
buyers      the load, and its history
faults      what goes wrong, in order
books       the checker, which compares the history with the final rows
run         the sequence of all these, and the report
"""
