"""Distributed jobs: pure functions of code, configuration and seeds, run locally or on other machines.

`Engine` is the interface to the local process pool, Dask and Ray. `Drive` runs the jobs of a campaign on an engine and
saves their results. `spread` calls one function for many configurations.

The jobs of a dead worker run again, and so does a job that takes over an hour. A job that raises an exception, or ends
its process twice, is reported. If the engine stops answering, the campaign ends with the results so far. To run a
function of your own in this way, call `spread("mine.models:measure", configurations, dict, on=…)` from
`quorate.lab.jobs`. Workers must be able to import it, and it must return something that msgspec can encode as JSON.

Results have one line of JSON per job. `jq 'select(.killed or .raised)' FILE` lists the broken jobs, and
`.result.failures` holds the failing runs.
"""

from quorate.lab.jobs.engine import Engine, EngineFailed
from quorate.lab.jobs.engines import check_engine, open_engine
from quorate.lab.jobs.job import Job, make_job
from quorate.lab.jobs.map import JobsFailed, spread
from quorate.lab.jobs.reply import Answer
from quorate.lab.jobs.results import Results, open_results
from quorate.lab.jobs.scheduler import Drive, Found, Trouble

__all__ = [
    "Answer",
    "Drive",
    "Engine",
    "EngineFailed",
    "Found",
    "Job",
    "JobsFailed",
    "Results",
    "Trouble",
    "check_engine",
    "make_job",
    "open_engine",
    "open_results",
    "spread",
]
