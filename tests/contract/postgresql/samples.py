"""Generated values of each scalar type as text, with the edges at which implementations differ."""

from datetime import datetime, timedelta

LETTERS = "aAbBeEzZ019 @_-.,':%\\\néÉßİıǆΣσςяЯёйÆ中한ก😀\u0301"
UNITS = """microseconds milliseconds second minute hour day week month quarter YEAR decade century millennium epoch dow
isodow doy isoyear timezone days fortnight""".split()  # noqa: SIM905
ZONES = """UTC Europe/Berlin america/new_york Asia/Kathmandu Australia/Lord_Howe America/Sao_Paulo CET EST PDT UTC+3
UTC-05:30 +02 -03:30 Etc/GMT+5 Nowhere/Land""".split()  # noqa: SIM905
CLOCK_KEYS = ["HH24", "HH12", "HH", "MI", "SS", "MS", "US", "FF2", "SSSS", "AM", "p.m.", "DD", "MM", "YYYY", "yy"]
DAY_KEYS = "Month MON mon Day Dy DAY DDD D ID IW IYYY IY I WW W Q CC J TZ tz OF TZH YYY Y BC".split()  # noqa: SIM905


def joined(rng, parts, most, separator=""):
    return separator.join(rng.choices(parts, k=rng.randint(0, most)))


def integer(rng, bit_count):
    limit = 2 ** (bit_count - 1)
    large = [-limit, limit - 1, rng.randrange(-limit, limit), rng.randrange(-20_000, 20_000)]
    return str(rng.choice(large) if rng.random() < 0.3 else rng.randint(-3, 13))


def decimal(rng):
    if rng.random() < 0.3:
        return rng.choice(["0", "0.00", "1", "-1", "2", "0.5", "2.5", "-1.50", "10.00", "9999", "10000", "1.001", "3"])
    return f"{rng.choice('++-')}{rng.randrange(10 ** rng.choice([1, 2, 4, 9, 30]))}e{rng.choice([0, -1, -2, -2, -7, -25, 3])}"


def floating(rng):
    edges = ["1e308", "-1e-308", "Infinity", "-Infinity", "1e15", "1e23", "3e38", "0.0001", "2147483647.5"]
    return rng.choice(edges) if rng.random() < 0.1 else decimal(rng)


def moment(rng):
    days = ["2024-03-31", "2024-10-27", "2024-02-29", "2021-01-03", "2000-12-31", "2023-11-05", "1969-12-31"]
    day = datetime.fromisoformat(rng.choice(days)) + timedelta(rng.choice([0, rng.randint(-30_000, 30_000)]))
    seconds = rng.choice([0, 1800 * rng.randrange(8), rng.randrange(86_400), 86_399])
    return day + timedelta(0, seconds, rng.choice([0, 0, 500_000, 999_999, rng.randrange(10**6)]))


def timestamp(rng):
    layouts = ["%F %T.%f"] * 4 + ["%FT%T", "%F %H:%M", "%Y%m%d %T", "%m/%d/%Y %I:%M %p", "%d %b %Y %T", "%B %d, %Y %T"]
    zones = ["", "", "", " Z", "+02", " -0330", "+05:45", " Europe/Berlin", " PST"]
    return moment(rng).strftime(rng.choice(layouts)) + rng.choice(zones)


def interval(rng):
    if rng.random() < 0.25:
        return rng.choice(
            ["0", "P1Y2M3DT4H5M6.5S", "P2W", "1-2", "3 4:05:06", "-1 day +02:03", "@ 1 hour ago", "1:2.5"]
        )
    units = rng.sample(["years", "mon", "week", "days", "h", "minutes", "seconds"], rng.randint(1, 3))
    return " ".join(
        f"{rng.choice([1, -1, 24, 30, rng.randint(-99, 99), rng.randint(-999, 999) / 100])} {u}" for u in units
    )


def address(rng):
    hosts = ["10.0.0.1", "10.0.1.0", "9.255.0.3", "::1", "::", "::ffff:1.2.3.4", "::102:304", "2001:DB8:0:0:1:0:0:1"]
    return rng.choice(hosts) + rng.choice(["", "", "/8", "/24", "/32", "/0"])


def regex(rng, depth=2):
    def piece():
        if rng.random() < 0.12:
            return rng.choice(["^", "$", r"\m", r"\M", r"\y", r"\Y", r"\A", r"\Z", "(?=a)", "(?<!b)", "(?!ab)"])
        atoms = [*"aaabbÉ..", "[ab]", "[^a]", r"\w", r"\d", r"\S", "[[:upper:]]", "[]a-c-]", r"\.", r"\n", r"[\d ]"]
        atom = rng.choice(["(", "(", "(?:"]) + regex(rng, depth - 1) + ")" if rng.random() < depth / 6 else None
        return (atom or rng.choice(atoms)) + rng.choice([""] * 7 + ["*", "+", "?", "*?", "+?", "{2}", "{1,2}", "{0,2}"])

    return "|".join("".join(piece() for _ in range(rng.randint(1, 3))) for _ in range(rng.choice([1, 1, 2])))


def time_picture(rng, keys):
    fields = [rng.choice(["", "", "FM"]) + rng.choice(keys) + rng.choice(["", "", "", "th"]) for _ in range(3)]
    return rng.choice([" ", "-", '"T"', ", "]).join(fields)


def number_picture(rng):
    start = rng.choice(["", "FM"]) + rng.choice(["", "", "$"])
    digits = rng.choice(["9", "0", "990", "0000", "9,999", "999G999G990", "90,999"])
    digits += rng.choice(["", ".99", ".00", "D09", ".990"])
    return start + rng.choice([digits, digits, "S" + digits, digits + "MI", digits + "S"]) + rng.choice(["", " %"])


def one_of(*texts):
    return lambda rng: rng.choice(texts)


SAMPLES = {
    "bool": one_of("t", "f", " YES", "off", "0"),
    "int2": lambda rng: integer(rng, 16),
    "int4": lambda rng: integer(rng, 32),
    "int8": lambda rng: integer(rng, 64),
    "numeric": decimal,
    "float4": floating,
    "float8": floating,
    "text": lambda rng: joined(rng, *rng.choice([(LETTERS, 8), ("ab ", 6), ("ab", 1)])),
    "bpchar": lambda rng: joined(rng, "aB  ", 4),
    "bytea": lambda rng: rng.choice(["\\x" + rng.randbytes(rng.choice([0, 1, 5, 57, 70])).hex(), "a\\\\b\\001é"]),
    "uuid": lambda rng: rng.choice(["{A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11}", rng.randbytes(16).hex()]),
    "inet": address,
    "date": lambda rng: str(moment(rng).date()),
    "time": lambda rng: str(moment(rng).time()),
    "timestamp": timestamp,
    "timestamptz": timestamp,
    "interval": interval,
}
# Arguments that have a meaning only for a small part of their type.
ROLES = {
    "small": lambda rng: str(rng.randint(-2, 14)),
    "step": lambda rng: f"{rng.randint(-3, 9) * 50} months",
    "year": lambda rng: str(rng.randint(1900, 2100)),
    "fraction": one_of("0", "1", "0.5", "0.37", "0.9", "2"),
    "unit": one_of(*UNITS),
    "zone": one_of(*ZONES),
    "long": lambda rng: joined(rng, LETTERS, 40),
    "subject": lambda rng: joined(rng, "aaaabbbAé1 .*[%\n", 8),
    "regex": lambda rng: rng.choice([r"(.)\1", r"b(.+).*\1", "(?i)A", "a(", "*", "[b-a]", *[regex(rng)] * 40]),
    "like": lambda rng: joined(rng, [*"aAbÉ%%%%_*[?", "\\%", "#_"], 4),
    "similar": lambda rng: joined(rng, [*"ab%%_.", "(a|b)", "[a%]", "b*", '#"a%#"', "[^]_]"], 4),
    "escape": one_of("#", "#", "\\", ""),
    "flags": one_of("", "i", "g", "gi", "n", "gw", "p", "x"),
    "insertion": one_of("", "<\\&>", "<\\1|\\2>", "\\\\\\x"),
    "hash": one_of("md5", "sha1", "SHA256", "sha512", "crc"),
    "encoding": one_of("hex", "base64", "escape"),
    "encoded": one_of("", "00ff", "YQ==", "YW\nJj", "a\\001", "0"),
    "charset": one_of("UTF8", "latin1"),
    "format": one_of("%s", "%2$s%%%1$L", "%5s|%-5s|", "%s%s%s", "%d"),
    "times": lambda rng: time_picture(rng, CLOCK_KEYS + DAY_KEYS),
    "clocks": lambda rng: time_picture(rng, CLOCK_KEYS),
    "numbers": number_picture,
    "duration": lambda rng: f"{rng.randrange(30)} mons {rng.randrange(40)} days {rng.randrange(10**9) / 1000} s",
    "amount": lambda rng: f"{rng.randint(-99, 999) * rng.choice([0, 1, 1, 10, 1001])}e-{rng.randrange(4)}",
    "written": lambda rng: moment(rng).strftime(rng.choice(["%d %b %Y", "%d %b %Y %I:%M:%S.%f %p", "31 Feb 2020"])),
    "reading": one_of("DD Mon YYYY", "dd mon yyyy HH12:MI:SS.US AM"),
}
