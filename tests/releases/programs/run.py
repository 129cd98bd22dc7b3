"""`python run.py SEED COUNT DIRECTORY` runs generated programs on the old backends of any release."""

import sys
from random import Random

import django
from django.conf import settings


def main(seed, count, directory):
    url = f"quorate:///app?directory={directory}"
    settings.configure(DATABASES={"default": {"ENGINE": "quorate.django.db", "NAME": url}}, MEDIA_URL="/media/")
    django.setup()
    import on_alchemy
    import on_migrations
    import on_orm
    import on_storage

    for program in (on_orm, on_alchemy, on_migrations, on_storage):
        program.run(Random(seed), count)


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]), sys.argv[3])
