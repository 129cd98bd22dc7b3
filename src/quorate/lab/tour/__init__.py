"""`quorate lab tour`: the topics of topics.toml, each with the live output of its command.

To add a topic, add a table to `src/quorate/lab/tour/topics.toml`, and its figures to `tests/unit/lab/test_tour.py`. A
demonstration is a function in `src/quorate/lab/show` that yields fewer than 40 lines.
"""

from quorate.lab.tour.page import render_page
from quorate.lab.tour.terminal import print_contents, walk
from quorate.lab.tour.topics import Runner, select
