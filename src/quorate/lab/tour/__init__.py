"""`quorate lab tour`: the topics of topics.toml, each with the live output of its command."""

from quorate.lab.tour.page import render_page
from quorate.lab.tour.terminal import print_contents, walk
from quorate.lab.tour.topics import Runner, select
