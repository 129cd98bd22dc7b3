"""Joins the problems of all nodes, and tells a person about them."""

from quorate.node.server.alerts.board import Board
from quorate.node.server.alerts.teller import Outside, Teller
