"""Paged collections in ranges: their rows, and how a gateway finds the pages that commands need."""
