"""Django loads the older ENGINE `quorate.django` from the module with this name. The current one is in `postgresql`."""

from quorate.django.older.wrapper import DatabaseWrapper

__all__ = ["DatabaseWrapper"]
