"""Which project keeps the plain names of release 0.6.0."""

import asyncio
import json

import pytest

from quorate.base.common.projects import digest_of_project
from quorate.services.scopes import Project


class Cluster:
    """It has no owner yet, and queues of tasks with some names."""

    def __init__(self, names):
        self.executor, self.names = self, names

    async def get(self, _key):
        return None

    async def admin(self, _words):
        return json.dumps({"projects": [*map(digest_of_project, self.names)], "counters": {}})

    async def execute(self, _command, _key, owner, *_options):
        self.owner = owner.decode()


@pytest.mark.parametrize(
    ("names", "owner"), [([], "shop"), (["jobs"], "shop"), (["shop", "jobs"], "shop"), (["blog"], "blog")]
)
def test_a_project_is_the_owner_whichever_of_its_names_its_tasks_have(names, owner):
    project, cluster = Project("quorate://db", "shop", task_names=["jobs"]), Cluster(names)

    asyncio.run(project.learn(cluster))

    assert cluster.owner == digest_of_project(owner)
    assert (project.stored_name("mails") == "mails") == (owner == "shop")
