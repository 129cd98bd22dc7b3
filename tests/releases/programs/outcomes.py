"""What a program has seen, beside what is right. Each outcome is one line of JSON on the standard output."""

import json


def attempt(call):
    try:
        return call()
    except Exception as error:
        return error


def check(kind, case, call, right):
    got = attempt(call)
    print(json.dumps({"kind": kind, "case": str(case), "got": f"{got!r:.200}", "is_right": got == right}))
