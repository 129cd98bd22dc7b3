"""Which project keeps the plain names of release 0.6.0."""

import asyncio
import json

import pytest

from quorate.base.common.projects import digest_of_project
from quorate.kernel.errors import UsageError
from quorate.services.scopes import Project


class Cluster:
    """It has no owner yet, and queues of tasks with some names."""

    def __init__(self, names):
        self.executor, self.names, self.owner = self, names, None

    async def get(self, _key):
        return self.owner

    async def admin(self, _words):
        return json.dumps({"projects": [*map(digest_of_project, self.names)], "counters": {}})

    async def execute(self, _command, _key, owner, *_options):
        self.owner = owner


@pytest.mark.parametrize("names", [[], ["jobs"], ["shop", "jobs"]])
def test_a_project_is_the_owner_whichever_of_its_names_its_tasks_have(names):
    project, cluster = Project("quorate://db", "shop", task_names=["jobs"]), Cluster(names)

    asyncio.run(project.learn(cluster))

    assert cluster.owner == digest_of_project("shop").encode()
    assert project.stored_name("mails") == "mails"


@pytest.mark.parametrize(("owner", "stored"), [("shop", "mails:high"), ("blog", "shop::mails:high")])
def test_a_project_without_tasks_is_refused_until_an_owner_is_recorded(owner, stored):
    project, cluster = Project("quorate://db", "shop"), Cluster(["mails"])

    with pytest.raises(UsageError, match="quorate cluster owner shop --force"):
        asyncio.run(project.learn(cluster))
    assert cluster.owner is None

    cluster.owner = digest_of_project(owner).encode()
    asyncio.run(project.learn(cluster))
    assert project.stored_name("mails:high") == stored
