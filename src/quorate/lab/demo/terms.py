"""How the shop opens. The checker computes from these and the orders how it must close."""

from typing import Final

PRICES_CENTS: Final = {"tea": 450, "coffee": 790, "cocoa": 615, "honey": 999}
BUYERS: Final = tuple(f"buyer-{number}" for number in range(8))
OPENING_STOCK: Final = 10_000
# Each product has an account for its earnings.
OPENING_CENTS: Final = dict.fromkeys(BUYERS, 1_000_000) | dict.fromkeys(PRICES_CENTS, 0)
