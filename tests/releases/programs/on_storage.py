"""Calls of Django's storage, with names that are files, directories, both or neither. A set of names is the judge."""

import posixpath
from functools import partial
from pathlib import PurePosixPath

from django.core.files.base import ContentFile
from outcomes import check

from quorate.django.storage import QuorateStorage

SPELLINGS = [str, str, str, PurePosixPath, "./{}".format]


def name_of(random):
    return "/".join(random.choices(["7", "é cat.jpg"], k=random.randint(1, 3)))


def listing(names, folder):
    below = [name.removeprefix(f"{folder}/") for name in names if name.startswith(f"{folder}/")]
    return sorted({one.partition("/")[0] for one in below if "/" in one}), sorted(
        one for one in below if "/" not in one
    )


def check_calls(storage, random):
    def read(name):
        try:
            with storage.open(name) as file:
                return file.read().decode()
        except FileNotFoundError:
            return None

    def remaining():
        storage.delete(given)
        return {posixpath.normpath(info.name) for info in storage.bucket.list()}

    spell = random.choice(SPELLINGS)
    names = sorted({name_of(random) for _ in range(3)})
    for name in names:  # as b6904740 has stored them
        storage.bucket.put(str(spell(name)), name.encode())
    name = name_of(random)
    given = spell(name)
    case = (names, given)
    entries = listing(names, name)
    check("storage exists", case, partial(storage.exists, given), name in names or any(entries))
    check("storage exists", (names, "/"), partial(storage.exists, "/none"), right=False)
    check("storage listdir", case, partial(storage.listdir, given), entries)
    check("storage listdir", (case, 7), partial(storage.listdir, 7), listing(map(str, map(spell, names)), "7"))
    check("storage open", case, partial(read, given), name if name in names else None)
    check("storage save", case, lambda: (read(storage.save(given, ContentFile("new"))), read(given)), ("new", "new"))
    for _ in range(2):
        check("storage delete", case, remaining, set(names) - {name})
    for info in storage.bucket.list():
        storage.bucket.delete(info.name)


def run(random, count, url):
    for _ in range(count // 2):
        check_calls(QuorateStorage(url, allow_overwrite=True), random)
