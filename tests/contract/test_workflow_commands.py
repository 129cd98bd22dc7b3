"""Live output, versions, attributes and pauses from plain functions and from the command line."""

import json

import pytest

import quorate.sync
from quorate.services.workflows import Failed, parallel, signal, step, workflow

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.long]


@step
def speak() -> None:
    for word in ("good", "morning"):
        quorate.sync.current_step().emit(word)


@workflow(version=3, attributes=lambda tenant: {"tenant": tenant})
async def greeting(tenant: str) -> None:
    await speak()
    await parallel(signal, ["never"] * 3)


def test_a_thread_and_the_commands_follow_find_cancel_and_pause(make_cluster, quorate_command):
    (cluster := make_cluster(1)).start()

    def output_of(*args):
        done = quorate_command(*args, "--at", cluster.at)
        assert done.returncode == 0, done.stderr
        return done.stdout.splitlines()

    with quorate.sync.connect(cluster.url) as db:
        db.workflow_worker(greeting)
        run, _ = (db.start(greeting, tenant, id=tenant) for tenant in ("acme", "other"))
        items = run.follow(str)
        assert [next(items).value, next(items).value] == ["good", "morning"]
        with db.transaction() as tx:
            run.cancel_in(tx)
        assert list(items) == []
        with pytest.raises(Failed, match="Cancelled"):
            run.result()
        assert [json.loads(line)["value"] for line in output_of("workflows", "follow", "greeting", "acme")] == [
            "good",
            "morning",
        ]
        assert output_of("workflows", "versions") == ["greeting\t1\t0\t0", "greeting\t3\t1\t1"]
        assert [line.split("\t")[1] for line in output_of("workflows", "list", "--attribute", "tenant=other")] == [
            "other"
        ]

        cluster.wait(lambda: len(db.workflow_run(greeting, "other").steps()) == 8, "the waits")
        assert (
            output_of("workflows", "list", "--status", "running", "--why")[0].split("\t")[3] == "signal never (3 times)"
        )

        job_id = db.queue("mail").put("hello")
        output_of("queues", "mail", "--cancel", job_id, "--pause")
        assert (db.queue("mail").job(job_id), db.queue("mail").is_paused()) == (None, True)
        assert any("mail (paused)" in line for line in output_of("queues"))
