"""What both shops share."""

import os
from pathlib import Path

from quorate.lab.demo.holds import maybe_wait

CLUSTER = os.environ["SHOP_CLUSTER"]
HOST = os.environ["SHOP_HOST"]
PORT = int(os.environ["SHOP_PORT"])
DRIVER = os.environ["SHOP_DRIVER"]
LEASE_S = int(os.environ["SHOP_LEASE"])


class Abandoned(Exception):
    """Rolls an order back."""


def reach(place):
    maybe_wait(Path(os.environ["SHOP_HOLDS"]), place)
