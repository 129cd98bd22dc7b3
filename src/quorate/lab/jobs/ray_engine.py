"""Run jobs with Ray: on local processes, or on an existing cluster."""

import logging
import os
from collections.abc import Iterator
from typing import Any

import msgspec

from quorate.kernel.errors import UsageError
from quorate.lab.jobs.child import run_in_child
from quorate.lab.jobs.engine import EngineFailed
from quorate.lab.jobs.job import Job
from quorate.lab.jobs.reply import Answer, Lost, Refused, decode_answer


class RayEngine:
    """Runs jobs as Ray tasks with one CPU each. Each runs in a child process of the worker (see `child`)."""

    def __init__(self, address: str | None, *, slot_count: int = 1) -> None:
        """Connect.

        Args:
            address: as for `ray.init`: ray://host:port, or auto for the cluster of this machine. None starts one.
            slot_count: number of CPUs for a local cluster.

        Raises:
            UsageError: Ray is not installed.
            EngineFailed: the cluster does not answer.
        """
        # Disable Ray's usage reports, which are on by default.
        os.environ.setdefault("RAY_USAGE_STATS_ENABLED", "0")
        try:
            import ray
        except ImportError as cause:
            raise UsageError("this engine needs Ray: install Quorate with the extra 'ray'") from cause
        self._ray: Any = ray
        options: dict[str, Any] = {"log_to_driver": False, "logging_level": logging.CRITICAL}
        if address is None:
            # The local cluster must not be reachable from other machines.
            here = {"_node_ip_address": "127.0.0.1", "include_dashboard": False}
            options |= {"address": "local", "num_cpus": slot_count, **here}
        else:
            options |= {"address": address}
        try:
            ray.init(**options)
        except ImportError as cause:
            raise UsageError(
                f"this engine needs Ray's client: install Quorate with the extra 'ray' ({cause})"
            ) from cause
        except (OSError, RuntimeError, ValueError, ray.exceptions.RayError) as cause:
            hint = "" if address is None else "; a cluster that asks for a token needs RAY_AUTH_MODE=token here too"
            raise EngineFailed(f"no Ray cluster answers at {address or 'this machine'}: {cause}{hint}") from cause
        self._task: Any = ray.remote(num_cpus=1)(run_in_child)
        self._jobs: dict[Any, Job] = {}

    @property
    def slot_count(self) -> int:
        """Current number of CPUs in the cluster."""
        return max(1, int(self._ray.cluster_resources().get("CPU", 1)))

    def submit(self, job: Job) -> None:
        """Submit a job."""
        self._jobs[self._task.remote(msgspec.json.encode(job))] = job

    def results(self) -> Iterator[tuple[Job, Answer]]:
        """Yield answers as they arrive; see `Engine`."""
        while self._jobs:
            try:
                done, _ = self._ray.wait(list(self._jobs), num_returns=1)
            except (ConnectionError, self._ray.exceptions.RaySystemError) as cause:
                raise EngineFailed(f"the Ray cluster is gone: {cause}") from cause
            for reference in done:
                yield self._jobs.pop(reference), self._answer_of(reference)

    def _answer_of(self, reference: Any) -> Answer:
        errors = self._ray.exceptions
        lost = (errors.WorkerCrashedError, errors.NodeDiedError, errors.OutOfMemoryError, errors.ObjectLostError)
        try:
            return decode_answer(self._ray.get(reference))
        except lost as cause:
            return Lost(f"the Ray workers died: {cause}")
        except errors.RayTaskError as cause:
            return Refused(f"a Ray worker cannot run jobs: {cause}")
        except ConnectionError as cause:
            raise EngineFailed(f"the Ray cluster is gone: {cause}") from cause

    def cancel(self) -> None:
        """Cancel all tasks, disconnect, and stop the cluster if this engine started it."""
        for reference in self._jobs:
            self._ray.cancel(reference, force=True)
        self._jobs.clear()
        self._ray.shutdown()
