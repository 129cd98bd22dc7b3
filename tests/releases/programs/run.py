"""`python run.py SEED COUNT DIRECTORY` runs generated programs on Django's storage of any release."""

import sys
from random import Random

import django
from django.conf import settings


def main(seed, count, directory):
    url = f"quorate:///app?directory={directory}"
    settings.configure(MEDIA_URL="/media/")
    django.setup()
    import on_storage

    on_storage.run(Random(seed), count, url)


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]), sys.argv[3])
