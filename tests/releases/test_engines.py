"""Data that code has written which no longer exists: the earlier SQL engines, and classes under earlier module paths.

`python -m tests.releases.test_engines` has made the archive, with the releases themselves. It must never change.
"""

import tarfile
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.releases.trees import FOURTH, HERE, ROOT, run_python, source_tree

pytestmark = [pytest.mark.real, pytest.mark.slow]

SEVENTH = "f1fe693"
ARCHIVE = HERE / f"engines-{SEVENTH}.tar.xz"
# For each folder of the archive: the release that wrote it, the program with its arguments, and what that prints.
FOLDERS = {
    "django-db-utc": (SEVENTH, "django_tables.py quorate.django.db utc", "643 rows"),
    "django-db-zoned": (SEVENTH, "django_tables.py quorate.django.db zoned", "643 rows"),
    "django-db-naive": (SEVENTH, "django_tables.py quorate.django.db naive", "643 rows"),
    "django-utc": (SEVENTH, "django_tables.py quorate.django utc", "643 rows"),
    "django-zoned": (SEVENTH, "django_tables.py quorate.django zoned", "643 rows"),
    "django-naive": (SEVENTH, "django_tables.py quorate.django naive", "643 rows"),
    "alchemy-sqlite": (SEVENTH, "alchemy_tables.py sqlite+quorate", "32 rows"),
    "alchemy": (SEVENTH, "alchemy_tables.py quorate", "32 rows"),
    "views": (FOURTH, "views.py", "quorate_decimal quorate_decimal_avg quorate_decimal_sum"),
    "class-names": (SEVENTH, "class_names.py", "4 records, 6 errors"),
}


def run_step(tree, step, directory):
    program, *arguments = FOLDERS[directory.name][1].split()
    return run_python(tree, "-P", HERE / "engines" / program, step, directory, *arguments, timeout=300).decode().strip()


@pytest.mark.parametrize("folder", FOLDERS)
def test_all_of_it_is_read(folder, tmp_path):
    with tarfile.open(ARCHIVE) as archive:
        archive.extractall(tmp_path, (one for one in archive if one.name.startswith(f"{folder}/")), filter="data")
    assert run_step(ROOT, "verify", tmp_path / folder) == FOLDERS[folder][2]


def write_archive():
    def without_traces(member):
        if member.name.endswith(("lock.mdb", ".py", "__pycache__")):
            return None
        return member.replace(uid=0, gid=0, uname="", gname="", deep=False)

    with TemporaryDirectory() as scratch, tarfile.open(ARCHIVE, "x:xz") as archive:
        for folder, (release, _, _) in FOLDERS.items():
            (directory := Path(scratch, folder)).mkdir()
            run_step(source_tree(release), "write", directory)
            archive.add(directory, folder, filter=without_traces)


if __name__ == "__main__":
    write_archive()
