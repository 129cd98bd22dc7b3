"""`--find-races`: records the requests of a suite, predicts where they can race or be cut by a crash, and tries that.

Both processes number what a test does in the same way:

actions     the requests, views and tasks of a test; clients, ninja_client, views and tasks hook into libraries
messages    a request as data, which the client of another test can send
throwaway   a PostgreSQL for a suite that is written for SQLite, with sqlite_habits

In the processes of the suite:

recorder    notes the statements of each action; steps says which rows each one reads and writes, and cached_rows
            adds those that the session of a test hides
targets     the data that describes recordings and targets; analysis reads one recording
prediction  finds the candidates of a test, and the targets whose search would settle them; witnesses tells those apart
borrowing   adds the targets that pair actions of different tests
rivals      adds those with a rival that no test sends, such as another user; edits adds a second edit
session     has the targets searched after the last test, through plans; agenda chooses them
memory      keeps the results for later runs, by their surroundings and their needs; outlines and sources read the code
demands     says which verdicts the run must have
findings    merges the results; accepted keeps the accepted ones; coverage counts the requests and the pairs
report      prints both; report_files writes them as HTML and JUnit XML

In a second process:

searcher    runs a test up to a target, and searches from there; usage notes the code that this runs
made_rivals makes those rivals, with limits and probes; users loads the objects of a test again
other_users copies a user with row_copies and schema; logins and overrides sign that user in
databases   gives that process its own databases, commits the fixtures with alchemy_fixtures, and undoes a request
drivers     refuses a connection to any other database, and database_statements keeps it from being dropped
cure_checks applies a lock, a transaction or a constraint to the requests of a finding, for a second search
survey      is `race` or `crash`, but goes on after the first failure; single_use, harmless and secrets rate it

Only plugin, rerun and replays use pytest. `quorate.races.runner` does their work for `manage.py test`. launcher starts
the second process for both.
"""
