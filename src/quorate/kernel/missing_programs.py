"""The error for a program of another project that is not on this machine."""

from quorate.kernel.errors import UsageError


class NotInstalled(UsageError):
    """A program or library that is needed is not installed."""

    def __init__(self, what: str, *, package: str) -> None:
        super().__init__(f"{what}: install the {package} package")
        # The system package that contains it.
        self.package = package
