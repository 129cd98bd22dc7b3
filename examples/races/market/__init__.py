"""Races that Django applications have had, each with its fixed form."""
