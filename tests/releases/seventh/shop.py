"""The projects that wrote the data of 0.6.0, and what they stored."""

from tests.releases.sixth.shop import TEXT

STAGES = (1, 2, 3)
# Additions to the shop of 0.5.0. No worker has taken the queues `later` and `{mail}`.
SETTINGS = """
CELERY_RESULT_BACKEND, CELERY_RESULT_EXPIRES = "quorate://", 0
os.environ.update(QUORATE_USER="shop", QUORATE_PASSWORD=os.environ["STORED_LOGIN"])
"""
SHOP = """
from celery.exceptions import Ignore
from quorate.celery import queue_length

@app.task
def give(value):
    return value

@app.task
def fail():
    raise ValueError(TEXT)

@app.task(bind=True)
def report(self):
    self.update_state(state="PAGES", meta=dict(page=7))
    raise Ignore

@app.task
def total(values, name):
    return add_effect(name, json.dumps(values))

@app.task
def unknown():
    add_effect("unknown", TEXT)

def with_prefix():
    other = Celery("eu", broker=os.environ["STORED_URL"], set_as_current=False)
    other.conf.broker_transport_options = dict(global_keyprefix="eu:")
    return other

def stored_results(group_id):
    failure, progress = app.AsyncResult("failure"), app.AsyncResult("progress")
    return dict(
        value=app.AsyncResult("value").get(timeout=20), group=app.GroupResult.restore(group_id).get(timeout=20),
        failure=[failure.state, type(failure.result).__name__, str(failure.result)], progress=[progress.state, progress.info],
        chord=app.AsyncResult("chord").state, prefixed=queue_length(with_prefix()),
    )

def later_results():
    states = [app.AsyncResult(f"revoked {name}").state for name in ("by id", "by stamp", "ticket")]
    return dict(chord=app.AsyncResult("chord").get(timeout=20), revoked=states)
"""
STORED_RESULTS = {
    "value": {"text": TEXT, "numbers": [1, 2.5, None]},
    "group": [1, "two"],
    "failure": ["FAILURE", "ValueError", TEXT],
    "progress": ["PAGES", {"page": 7}],
    "chord": "PENDING",
    "prefixed": 1,
}
LATER_RESULTS = {"chord": '["a", "b", "c"]', "revoked": ["REVOKED"] * 3}
# The rows of the table `effects`: when the writer ends, after a worker has run, and after the delays are over.
ENDED = {f"part {letter}": letter for letter in "acdeg"}
READY = ENDED | {"part b": "b", "part f": "f", "chord": '["a", "b", "c"]', "nested chord": '["d", ["f", "g"]]'}
READY |= dict.fromkeys(("unknown", "braces", "released", "held"), TEXT)
DELAYED = READY | dict.fromkeys(("without a zone", "held and delayed"), TEXT)
ACCOUNTS = [
    f"{name} {TEXT}" for name in ("copied", "written in the cluster", "written after the way back", "not applied")
]

# The project of the race finder is in the archive. Without this lock, its operation `withdraw` has a race.
LOCKED = "Account.objects.select_for_update()"
