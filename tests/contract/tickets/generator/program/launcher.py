"""Imports the libraries once. For each line of its input it forks a process of the project, and prints its id."""

import asyncio
import gc
import importlib
import json
import logging
import os
import signal
import sys
import time

from quorate.lab.processes.children import die_with_parent

FRAMEWORK = sys.argv[1]
IS_DJANGO = FRAMEWORK in ("django", "celery")
DRIVER = "psycopg" if FRAMEWORK == "celery_alchemy" else FRAMEWORK
OF_DJANGO = ("django.db.backends.postgresql.base", "django.core.management", "quorate.django.handlers")
OF_ALCHEMY = ("quorate.sqlalchemy.ticket_source", "sqlalchemy.dialects.postgresql", DRIVER)


def place_all(program, orders):
    for order in orders:
        program.place(order)
        time.sleep(0.1)


def supervise(program, worker):
    """Start a worker's command again whenever it ends, as a service manager does."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    while pid := os.fork():
        os.waitpid(pid, 0)
    die_with_parent()
    program.work(worker)


def work(program, worker):
    async def run():
        async with block:
            await asyncio.Event().wait()

    block = program.work_of(worker)
    asyncio.run(run())


def run(action, arguments, environment):
    die_with_parent()
    os.dup2(2, 1)
    os.environ.update(environment)
    is_celery = FRAMEWORK.startswith("celery")
    program = importlib.import_module(f"{FRAMEWORK}_program" if IS_DJANGO or is_celery else "alchemy_program")
    if action == "work" and (is_celery or importlib.import_module("common").PROJECT["replaces_processes"]):
        supervise(program, *arguments)
    elif action in ("place_all", "work"):
        globals()[action](program, *arguments)
    else:
        getattr(program, action)(*arguments)


def main():
    logging.basicConfig(format="%(asctime)s %(process)d %(name)s: %(message)s")
    for name in ("quorate.workers.app", "quorate.services.tickets.relay", *(OF_DJANGO if IS_DJANGO else OF_ALCHEMY)):
        importlib.import_module(name)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    gc.freeze()
    for line in sys.stdin:
        if pid := os.fork():
            print(pid, flush=True)
        else:
            run(*json.loads(line))
            return


main()
