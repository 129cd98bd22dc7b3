"""`pytest --find-races`: races each writing request of a suite against itself, and crashes it at each statement.

In the process of the suite:

watch      notes the requests of each test; clients hooks into the test clients
session    chooses their order, and ends the session with the report
findings   merges the results, and keeps the accepted findings; report prints them
replays    the fixture that the printed tests use

In a second process of pytest, which `plans` starts:

rerun      runs a test up to one of its requests, and searches from there
databases  gives that process its own databases, and commits the fixtures
survey     is `race` or `crash`, but goes on after the first failure
"""

from quorate.races.finder.replays import Replays
from quorate.races.finder.session import start_finder
