"""Seeded inputs for JSON, arrays and text search, as the texts that PostgreSQL reads."""

import json
import random

WORDS = "cat cats Running run runs the of a fat rats shoes generously Straße ÉCOLE книги or word words".split()  # noqa: SIM905
FRAGMENTS = [
    *WORDS[:6], *"ab com x e 1 23 é ж 中 ’ — \u0301 İ Σ ٣ ² http:// www. .org &amp; &#12; <b> </b> <br/> <!-- --> ..".split(),  # noqa: SIM905
    *"...---__//@@::~+<>&'\"=?,     \n\u00a0\u2003", "<a href='x y'>", "<script>", "</script>",
]  # fmt: skip
KEYS = ["a", "b", "ab", "é", "", "0", "1", "-1", "5"]
SCALARS = [*map(json.dumps, KEYS[:6]), '"A \\n\\"x"', "1", "1.0", "-0.0", "2.50", "1e2", "0", "true", "false", "null"]
ELEMENTS = {
    "int4": ["1", "2", "-3", "0"],
    "numeric": ["1", "1.0", "2.50", "100", "0.0", "0"],
    "float8": ["0.1", "1", "1e100", "-0", "0", "Infinity"],
    "text": ["a", "A", "b c", "", "null", 'q"\\', "{,}", "é"],
    "bool": ["t", "f"],
    "bytea": ["\\x00ff", "\\x", "a"],
    "interval": ["1 day", "24:00:00", "30 days", "1 mon", "-1 sec"],
    "timestamptz": ["2020-01-02 03:04:05.6+02", "2020-01-01"],
    "uuid": ["a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11", "0" * 32],
    "jsonb": ["1", "1.0", '{"a": [1]}', '{"a": [1.0]}', "null"],
}


class Inputs(random.Random):
    """Each method gives one input. `element_type` is the type for `element` and `array`."""

    element_type = "text"

    def some(self, items, most, separator=" "):
        return separator.join(self.choices(items, k=self.randint(0, most)))

    def small(self):
        return str(self.randint(-2, 3))

    def flag(self):
        return self.choice("tf")

    def bits(self):
        return str(self.randrange(64))

    def key(self):
        return self.choice(KEYS)

    def keys(self):
        return "{" + self.some([f'"{key}"' for key in KEYS * 3] + ["NULL"], 2, ",") + "}"

    def json(self, depth=2):
        kind, count = self.randrange(5) if depth else 0, self.randrange(4)
        if kind == 0:
            return self.choice(SCALARS)
        if kind < 3:
            return "[ " + ",".join(self.json(self.randrange(depth)) for _ in range(count)) + "]"
        return "{" + " ,".join(f'"{self.key()}" :{self.json(self.randrange(depth))}' for _ in range(count)) + "}"

    def path(self, root="$"):
        steps = [".a", '."0"', ".*", "[*]", "[0]", "[1 to last]", "[last, 0]", ".size()", ".type()", ".**"]
        return root + self.some(steps + [f" ? ({self.predicate('@')})"] * 4 if root == "$" else steps, 2, "")

    def predicate(self, root="$"):
        test = f"{self.path(root)} {self.choice(['==', '!=', '<', '>='])} {self.choice(SCALARS)}"
        other = self.choice([f"exists({root}.a)", f'{root} starts with "a"', f'{root} like_regex "^a" flag "i"'])
        return self.choice([test, f"!({test})", f"({test}) is unknown", f"{test} && {other}", f"{other} || {test}"])

    def element(self):
        return self.choice([*ELEMENTS[self.element_type], None])

    def array(self):
        def row():
            return "{" + ", ".join(json.dumps(self.element(), ensure_ascii=False) for _ in range(width)) + "}"

        width = self.randrange(4)
        return f"{{{row()},{row()}}}" if width and self.random() < 0.2 else row()

    def literal(self):
        return (
            "{" + self.some(["a", "a", " ", ",", '"', '"b,"', "\\", "NULL"], 5, "") + self.choice(["}", "} ", "}x", ""])
        )

    def noise(self):
        return self.some(FRAGMENTS, 12, "")

    def phrase(self):
        return self.some(WORDS, 4)

    def prose(self):
        return self.some([*WORDS, *["lorem", "it,", "12"] * 5, "fat-cats", "<i>", "a.org/b"], self.choice([8, 70]))

    def pattern(self):
        return "%" + self.some([*WORDS, "%", "_", "unn", "\\s"], 2, "") + "%"

    def web(self):
        return self.some([*WORDS, *'""--     :(&!', " or ", " OR ", "'"], 9, "")

    def query(self, depth=3):
        if not depth or self.random() < 0.25:
            return self.choice([*WORDS[:9], "'fat the cat'"]) + self.choice(["", "", "", "", ":*", ":AB", ":*d"])
        text = f"{self.query(depth - 1)} {self.choice([*'&&|||', '<->', '<2>', '<0>'])} {self.query(depth - 1)}"
        return self.choice([text, text, f"({text})", f"({text})", f"!({text})", f"!{text}"])

    def distinct_query(self):
        """Of two operands with one lexeme, `ts_rank` keeps the one that an unstable sort puts first."""
        first, *others = self.sample(["cat:*", "run:A", "runs", "!fat", "the"], self.randint(1, 4))
        return first + "".join(self.choice(["&", "|", "<->"]) + one for one in others)

    def syntax(self):
        return self.some(["a", "b", "'c''d'", "<->", ":1", ":A", *" &|!()'\\,"], 5, "")

    def vector(self):
        words = self.choices(WORDS[:9], k=self.randrange(14))
        is_stripped = self.random() < 0.1
        return " ".join(word + f":{at}{self.choice('ABCDD')}" * (not is_stripped) for at, word in enumerate(words, 1))

    def weights(self):
        return "{" + ",".join(self.choices(["0", "0.3", "0.75", "1", "-1"], k=4)) + "}"

    def options(self):
        choices = ["MaxWords=6, MinWords='2'", "MinWords=4", "MaxFragments=2", "ShortWord=4", "HighlightAll=true"]
        return self.some([*choices, *choices[:3], "StartSel='<''', StopSel=\"> \"", "FragmentDelimiter=|"], 3, ", ")
