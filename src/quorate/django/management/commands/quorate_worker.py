"""`manage.py quorate_worker`: runs the tasks of the project under the supervisor of `quorate worker`."""

import json
import logging
import os
import sys
from argparse import ArgumentParser
from typing import Any

from django.core.management.base import BaseCommand, CommandError

from quorate.base.runtime import unblock_output
from quorate.kernel.errors import QuorateError
from quorate.workers.default_log import log_by_default
from quorate.workers.supervisor import WorkerOptions, run_workers


class Command(BaseCommand):
    """Runs tasks until SIGTERM or Ctrl-C."""

    help = "Run tasks. SIGTERM and Ctrl-C wait for those that have started."

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Declare the options."""
        parser.add_argument("--backend", default="default", help="The alias in TASKS.")
        parser.add_argument("--queue", action="append", default=[], help="Run only this queue; may be repeated.")
        parser.add_argument("--processes", type=int, default=1, help="How many processes run tasks.")
        parser.add_argument("--min-processes", type=int, help="Scale with the backlog, from this number; may be 0.")
        parser.add_argument("--grace", type=float, help="Interrupt running tasks this many seconds after a stop.")
        parser.add_argument("--max-jobs", type=int, default=0, help="Replace a process after this many tasks.")
        parser.add_argument("--max-memory", type=int, default=0, help="Replace a process above this many MiB.")
        parser.add_argument("--steps", action="append", default=[], help="Also run the steps that name these workers.")
        parser.add_argument("--reload", action="store_true", help="Restart when a Python file below here changes.")

    def handle(
        self, *, backend: str, queue: list[str], processes: int, grace: float | None, reload: bool, **options: Any
    ) -> None:
        """Supervise the worker processes."""
        from quorate.django.tasks.runner import create_app

        if not 1 <= processes <= 1_000:
            raise CommandError(f"--processes must be from 1 to 1,000, got {processes}")
        if grace is not None and not 0 <= grace <= 86_400:
            raise CommandError(f"--grace must be from 0 to 86,400 seconds, got {grace:g}")
        unblock_output()
        log_by_default("%(asctime)s %(levelname)s %(name)s: %(message)s")
        logging.getLogger("quorate.worker").setLevel(logging.INFO)
        os.environ["QUORATE_DJANGO_WORKER"] = json.dumps([backend, queue])
        os.environ["PYTHONPATH"] = os.pathsep.join(sys.path)  # manage.py may be in another directory, or extend it
        try:
            create_app(backend, queue, waits=True)  # reports wrong settings without a traceback
            target, count_min = "quorate.django.worker:app", options.get("min_processes")
            status = run_workers(
                WorkerOptions(
                    target,
                    processes,
                    grace,
                    is_reloading=reload,
                    process_count_min=count_min,
                    job_count_max=options.get("max_jobs", 0),
                    memory_mib_max=options.get("max_memory", 0),
                    steps=tuple(options.get("steps", ())),
                )
            )
        except KeyboardInterrupt:  # while it waited for the cluster
            return
        except QuorateError as cause:
            raise CommandError(str(cause)) from cause
        if status:
            raise CommandError("a task outlasted --grace or a second signal, so it was killed, and will run again")
