"""The example shop, with settings that are given once."""

import contextlib
import json
import os
import re
import subprocess
import sys

from quorate.lab.processes.children import die_with_parent
from tests.acceptance.deploy.machines import ROOT
from tests.waiting import wait_until

# Places an order for each line of its input, and prints the result. An empty line asks for all orders.
SITE = """
import json, sys, django
django.setup()
from django.db import close_old_connections, connection
from django.test import Client
client = Client(raise_request_exception=False, SERVER_NAME="localhost")
for line in sys.stdin:
    answer = client.post("/orders", {"item": line.strip()}) if line.strip() else client.get("/orders")
    print(json.dumps(answer.json() if answer.status_code < 300 else None), flush=True)
    connection.close()
"""


def printed_settings(operator):
    """Create the database and the login, and return the variables of the shop as the commands print them."""
    url = re.search(r"(?m)^postgresql://\S+", operator.run(". cluster/env; quorate postgresql create shop"))[0]
    printed = operator.run(". cluster/env; quorate security login shop")
    login = dict(re.findall(r"(?m)^(QUORATE_\w+)=(.*)", printed))
    return {"SHOP_POSTGRESQL": url, "SHOP_CLUSTER": re.search(r'"(quorate://.+?)"', printed)[1], **login}


class Shop:
    """One process of the site and one worker, which are never restarted."""

    def __init__(self, stack, variables):
        self.orders = []
        own = {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}
        own |= {"DJANGO_SETTINGS_MODULE": "shop.settings", "PYTHONDONTWRITEBYTECODE": "1"}
        options = {"cwd": ROOT / "examples/django_shop", "env": own | variables, "preexec_fn": die_with_parent}
        subprocess.run([sys.executable, "manage.py", "migrate"], check=True, timeout=300, **options)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
        self._site = stack.enter_context(subprocess.Popen([sys.executable, "-c", SITE], **pipes, **options))
        stack.callback(self._site.kill)
        worker = stack.enter_context(subprocess.Popen([sys.executable, "manage.py", "quorate_worker"], **options))
        stack.callback(_end, worker)

    def _ask(self, line):
        self._site.stdin.write(f"{line}\n")
        return json.loads(self._site.stdout.readline())

    def order(self, item):
        """Repeat an order until it is confirmed. One that has failed may exist too."""
        wait_until(lambda: self._ask(item), f"the order of {item}", timeout_s=180)
        self.orders.append(item)

    def check(self):
        """Assert that all confirmed orders exist, and wait until each has exactly one receipt."""

        def rows():
            found = (self._ask("") or {}).get("orders")
            return found and all(row["receipts"] for row in found) and found

        found = wait_until(rows, "a receipt for each order", timeout_s=180)
        assert {row["item"] for row in found} >= set(self.orders)
        assert {row["receipts"] for row in found} == {1}


def _end(process):
    process.terminate()
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(10)
    process.kill()
