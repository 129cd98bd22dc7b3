"""The DBOS side of `python -m benchmarks targets`. It runs in any Python that has `dbos`."""

import importlib
import json
import sys
import time


def main(url: str, step_count: str) -> None:
    """For each line of input, run workflows for that many seconds, and print the seconds that each took."""
    dbos = importlib.import_module("dbos").DBOS

    def echo(number: int) -> int:
        return number

    def steps() -> None:
        for number in range(int(step_count)):
            step(number)

    step, workflow = dbos.step()(echo), dbos.workflow()(steps)
    dbos(config={"name": "felt", "system_database_url": url, "log_level": "ERROR", "run_admin_server": False})
    dbos.launch()
    for line in sys.stdin:
        times: list[float] = []
        end = time.perf_counter() + float(line)
        while (began := time.perf_counter()) < end or not times:
            workflow()
            times.append(time.perf_counter() - began)
        sys.stdout.write(json.dumps(times) + "\n")
        sys.stdout.flush()
    dbos.destroy()


if __name__ == "__main__":
    main(*sys.argv[1:])
