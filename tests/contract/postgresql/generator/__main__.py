"""Compare generated scripts with PostgreSQL, and print each difference with a shrunk script."""

import argparse
import contextlib
import sys

from tests.contract.postgresql.generator.comparison import Tally, compare, shrunk
from tests.contract.postgresql.generator.scripts import TOPICS, generate
from tests.contract.postgresql.generator.systems import PostgreSQL
from tests.contract.postgresql.server import new_database


def main():
    parser = argparse.ArgumentParser(prog=f"python -m {__package__}", description=__doc__)
    parser.add_argument("--topic", action="append", choices=TOPICS, help="can be repeated; the default is all")
    parser.add_argument("--seed", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="the number of scripts for each topic")
    parser.add_argument("--brief", action="store_true", help="print only the two answers, and do not shrink")
    options = parser.parse_args()
    tally = Tally()
    difference_count = 0
    with new_database() as url, contextlib.closing(PostgreSQL(url)) as postgresql:
        for seed in range(options.seed, options.seed + options.seeds):
            for topic in options.topic or [name for name, one in TOPICS.items() if postgresql.knows(one)]:
                if difference := compare(postgresql, generate(topic, seed), tally):
                    difference_count += 1
                    print(f"-- --topic {topic} --seed {seed}: {difference.aspect}, against {difference.reference}")
                    if options.brief:
                        print(f"{difference.expected!s:.150}\n{difference.found!s:.150}", flush=True)
                    else:
                        print(shrunk(postgresql, difference), end="\n\n", flush=True)
    print(f"{tally.outcomes.total()} statements, {difference_count} scripts with a difference")
    for text, count in tally.outcomes.most_common() + tally.refusals.most_common():
        print(f"{count:7} {text}")
    return 1 if difference_count else 0


if __name__ == "__main__":
    sys.exit(main())
