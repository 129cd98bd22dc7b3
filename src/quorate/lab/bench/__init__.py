"""Benchmark local clusters of Quorate, etcd and Redis."""

from typing import TYPE_CHECKING

from quorate.kernel import maybe_defer_imports

if TYPE_CHECKING or not maybe_defer_imports(__name__):
    from quorate.lab.bench.comparison import BenchOptions, BenchResult, run_bench

__all__ = ["BenchOptions", "BenchResult", "run_bench"]
