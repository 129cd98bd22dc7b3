"""Benchmarks of single parts: `python -m benchmarks`. For whole clusters there is `quorate lab bench`."""
