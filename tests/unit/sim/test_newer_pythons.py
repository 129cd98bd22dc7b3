"""The parts of the standard library that change between releases of Python. `.ci/full` runs these on the newest one."""

import asyncio
import http.client
import os
import shutil
import tempfile
import uuid
from pathlib import Path

import pytest

from quorate.sim import World

pytestmark = pytest.mark.usefixtures("patched_once")


def on_host(program):
    with World(1, patch=True) as world:
        world.http("api", lambda request: (200, b"hi"))
        world.run_for(1_000_000)
        return world.run(world.result(world.host("a").launch(program)))


def test_other_tasks_run_while_one_is_in_a_blocking_call():
    async def program():
        task, connection = asyncio.current_task(), http.client.HTTPConnection("api")
        connection.request("GET", "/")
        return connection.getresponse().read(), asyncio.current_task() is task

    assert on_host(program) == (b"hi", True)


def test_trees_of_files_are_copied_walked_and_removed():
    async def program():
        with tempfile.TemporaryDirectory() as name:
            Path(name, "a/b").mkdir(parents=True)
            Path(name, "a/b/file").write_text("text")
            shutil.copyfile(Path(name, "a/b/file"), Path(name, "a/copy"))
            found = sorted(file for _, _, files in os.walk(name) for file in files)
            texts = [path.read_text() for path in Path(name).rglob("copy")]
        return os.path.exists(name), found, texts

    assert on_host(program) == (False, ["copy", "file"], ["text"])


def test_a_server_closes_its_clients():
    async def program():
        accepted = []
        server = await asyncio.start_server(lambda _, writer: accepted.append(writer), port=80)
        reader, writer = await asyncio.open_connection("localhost", 80)
        await asyncio.sleep(1)
        server.close()
        server.close_clients()
        await server.wait_closed()
        rest = await reader.read()
        writer.close()
        return rest

    assert on_host(program) == b""


def test_ordered_uuids_do_not_depend_on_earlier_runs():
    async def program():
        return [uuid.uuid7(), uuid.uuid7(), uuid.uuid6(), uuid.uuid6()]

    uuid.uuid7()
    first = on_host(program)
    assert first == on_host(program)
    assert first[0] < first[1]
