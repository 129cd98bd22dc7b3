"""Sample input, stand-ins and invariants for shop.py. Each scenario has the name of the code that it proves."""

from quorate.races import Scenario


class Bank:
    """A payment service with idempotency keys."""

    def __init__(self) -> None:
        self.charges: dict[str, int] = {}

    async def charge(self, amount: int, key: str) -> None:
        """Charge once for each key."""
        self.charges.setdefault(key, amount)

    async def refund(self, key: str) -> None:
        """Cancel a charge, even one that arrives later."""
        self.charges[key] = 0


class Catalog:
    """A table of prices."""

    def __init__(self) -> None:
        self.prices = {"tea": 3}

    async def price(self, item: str) -> int:
        """Return a price."""
        return self.prices[item]

    async def set_price(self, item: str, amount: int) -> None:
        """Change a price."""
        self.prices[item] = amount


def seats_differ(results: list[object]) -> None:
    """Check that no two guests got the same seat."""
    seats = [result for result in results if isinstance(result, int)]
    assert len(seats) == len(set(seats)), f"the seats are {seats}"


book = Scenario(inputs=["ann", "bob"], invariant=seats_differ)
bill = Scenario(inputs=[5, 7], outside={"bank": Bank}, invariant=lambda bank: sum(bank.charges.values()) == 12)
order = Scenario(inputs=[5], outside={"bank": Bank})
voucher = Scenario(inputs=["ann"])
price = Scenario(inputs=["tea"], outside={"catalog": Catalog}, change=("set_price", "tea", 4), staleness=1)
Cart = Scenario(inputs=[("add", "tea")])
quote = Scenario(inputs=["tea"], outside={"catalog": Catalog})
