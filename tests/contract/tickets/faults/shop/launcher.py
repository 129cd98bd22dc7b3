"""Imports a shop once. For each line of its input it forks a process, and prints the id of that process."""

import asyncio
import contextlib
import gc
import importlib
import json
import logging
import os
import secrets
import signal
import sys

from common import DRIVER, Abandoned

from quorate.lab.processes.children import die_with_parent
from quorate.services import Drop

shop = importlib.import_module("django_shop" if DRIVER == "django" else "alchemy_shop")


def order(prefix, count):
    with contextlib.suppress(Abandoned):
        shop.place(f"abandoned-{secrets.token_hex(4)}", is_abandoned=True)
    for _ in range(count):
        shop.place(f"{prefix}-{secrets.token_hex(4)}", is_abandoned=False)


def offer(prefix, count):
    from quorate.services.tickets.sources import wait_for_own_offers

    order(prefix, count)
    asyncio.run(wait_for_own_offers())


def pay(orders):
    for one in orders:
        shop.pay(one)


def work():
    app = shop.worker_app()

    @app.queue("hopeless").worker()
    async def give_up(_job):
        raise Drop("never again")

    async def run():
        stopped = asyncio.Event()
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopped.set)
        async with app.work(grace=60):
            await stopped.wait()

    asyncio.run(run())


def main():
    logging.basicConfig(format="%(asctime)s %(process)d %(name)s: %(message)s")
    if sys.argv[1] == "patched":
        import patches

        for bug in sys.argv[2:]:
            patches.plant(bug)
        patches.add_places()
    roles = {
        "order": order,
        "offer": offer,
        "pay": pay,
        "work": work,
        "put": shop.put,
        "migrate": shop.migrate,
        "stay": signal.pause,
    }
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    gc.freeze()
    for line in sys.stdin:
        if pid := os.fork():
            print(pid, flush=True)
            continue
        die_with_parent()
        for role, *arguments in json.loads(line):
            roles[role](*arguments)
        return


main()
