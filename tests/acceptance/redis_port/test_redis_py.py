"""The tests of redis-py, from its sdist."""

import os
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest
import redis

from tests.acceptance.redis_port.counts import parts
from tests.acceptance.suites import check_results, from_index

pytestmark = [pytest.mark.real, pytest.mark.slow]

SDIST = ("redis==8.1.0", "6e1a19beef9225c83efd689c7e6b7da2d5215b1f42cd13b7fc3714d0a09c7b25")
PLUGINS = {
    "pytest-asyncio==1.5.0": "557f255ee03cc84f84a8d5f438bc9c6e0f714bf86970ae743c7ecb5a38d7e07d",
    "pytest-timeout==2.4.0": "c42667e5cdadb151aeb5b26d114aff6bdf5a907f176a007a30b940d3d865b5c2",
}


@pytest.mark.parametrize(("part", "passed_count"), parts("redis-py"))
def test_only_known_tests_of_redis_py_fail(part: str, passed_count: int, port: str, tmp_path: Path) -> None:
    plugins = os.pathsep.join(str(from_index(*plugin)) for plugin in PLUGINS.items())
    url, report = f"redis://127.0.0.1:{port}/0", tmp_path / "report.xml"
    with redis.Redis.from_url(url) as client:  # the suite expects the default of Redis, which records no spikes
        client.config_set("latency-monitor-threshold", 0)
        client.latency_reset()
    command = [sys.executable, "-m", "pytest", f"tests/{part}.py", "-q", "--tb=line", f"--junitxml={report}"]
    command += ["-p", "pytest_asyncio.plugin", "-p", "pytest_timeout", "-p", "no:cacheprovider"]
    command += [f"--redis-url={url}", f"--redis-mod-url={url}", "-m", "not (redismod or onlycluster or replica or ssl)"]
    command += ["-k", "not AutoReconnect"]  # one thread closes the socket that another one reads, which can hang
    environment = {**os.environ, "PYTHONPATH": plugins, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    subprocess.run(command, cwd=from_index(*SDIST, sdist=True), env=environment, timeout=280, check=False)
    results: dict[str, bool] = {}
    for case in ET.parse(report).iter("testcase"):
        if case.find("skipped") is None:
            name = f"{case.attrib['classname'].removeprefix('tests.')}.{case.attrib['name']}"
            results[name] = results.get(name, True) and case.find("failure") is None and case.find("error") is None
    check_results(results, Path(__file__).with_name("redis_py.txt"), passed_count_min=passed_count)
