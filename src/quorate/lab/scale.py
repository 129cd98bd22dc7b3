"""Deprecated: the former name of `quorate.lab.jobs`."""

from quorate.kernel.deprecation import keep_old_names

__all__: list[str] = []

keep_old_names(__name__)
