"""The league: the same trials on every installed system, and one page that compares the results with the promises."""

from quorate.lab.league.entrants import ENTRANTS
from quorate.lab.league.matches import run_league
