"""Write the tables of case, classes and dictionary order, from ICU 72 (Unicode 15; Debian's package libicu72).

Indexes depend on these tables, so they are a part of SQL format 2. This script shows where they come from. Do not
change it to a newer ICU: tests/unit/sql/test_values.py pins the result.
"""

import ctypes
import itertools
import zlib
from functools import cache
from pathlib import Path

import msgspec

TARGET = Path(__file__).parents[1] / "src/quorate/sqlbase/values/unicode.tables"
ICU = ctypes.CDLL("libicui18n.so.72")
BUFFER = ctypes.create_string_buffer(512)
# By ICU's numbers. letters.py explains the letters.
CATEGORIES = "-ULAAAMMMDOOSSSCOO-PPPPPOOOOPP"
WORD_BREAKS = {1: "a", 14: "a", 2: "e", 9: "e", 21: "e", 4: ":", 5: ",", 6: "0", 7: "_", 11: ".", 15: "."}
ALPHABETIC, CASED, CASE_IGNORABLE, WORD_BREAK = 0, 49, 50, 0x1014
# What PostgreSQL's unaccent does besides the transform Latin-ASCII and the decompositions.
REMOVED_MARKS = [*range(0x300, 0x363), *range(0x20DD, 0x20E1), *range(0x20E2, 0x20E5)]
OTHER_PLAIN = {"Ё": "Е", "ё": "е", "℃": "°C", "℉": "°F", "℗": "(P)", "←": "←", "→": "→", "↔": "↔"}


class Handle(ctypes.c_void_p):
    pass


def call(name, *arguments, result=ctypes.c_int):
    function, status = getattr(ICU, name + "_72"), ctypes.c_int()
    function.restype = result
    answer = function(*arguments, ctypes.byref(status))
    assert status.value <= 0, f"{name} failed with {status.value}"
    return answer


def wide(text):
    data = text.encode("utf-16-le")
    return data, len(data) // 2


def written(length):
    return BUFFER.raw[: 2 * max(length, 0)].decode("utf-16-le")


def runs(letter_of):
    groups = [(next(codes), letter) for letter, codes in itertools.groupby(range(0x110000), letter_of)]
    return [start for start, _ in groups], "".join(letter for _, letter in groups)


def changes(characters, convert):
    return {ord(one): new for one in characters if (new := convert(one)) != one}


def elements(collator, text):
    """Return the weights of three levels. ICU gives a long element in two halves."""
    iterator, found = call("ucol_openElements", collator, *wide(text), result=Handle), []
    while (element := call("ucol_next", iterator)) != -1:
        weights = [element >> 16 & 0xFFFF, element >> 8 & 0xFF, element & 0x3F]
        if element & 0xC0 == 0xC0:
            found[-1] = [high | low for high, low in zip(found[-1], weights, strict=True)]
        else:
            found.append([weight << 16 for weight in weights])
    call("ucol_closeElements", iterator)
    return [[element[level] for element in found if element[level]] for level in range(3)]


def order_tables(characters):
    collator, joined = call("ucol_open", b"en_US", result=Handle), call("uset_openEmpty", result=Handle)
    call("ucol_getContractionsAndExpansions", collator, joined, None, 1)
    unused = ctypes.byref(ctypes.c_int())
    contractions = [
        written(call("uset_getItem", joined, index, unused, unused, BUFFER, 256))
        for index in range(call("uset_getItemCount", joined))
    ]
    contractions = [text for text in contractions if text[0] not in "\ufdd0\ufdd1"]
    weights = {text: elements(collator, text) for text in [*characters, *contractions, "\u0378", "\ufffe", "\uffff"]}
    ranks = [
        {weight: rank for rank, weight in enumerate(sorted({x for one in weights.values() for x in one[level]}), 1)}
        for level in range(3)
    ]
    ranked = {text: [[ranks[level][x] for x in one[level]] for level in range(3)] for text, one in weights.items()}
    tables = {"unassigned": ranked.pop("\u0378"), "contractions": {text: ranked.pop(text) for text in contractions}}
    for page in sorted({ord(one) >> 10 for one in ranked}):
        entries, last = [ranked.get(chr(code)) for code in range(page << 10, page + 1 << 10)], 0
        for entry in entries:
            if entry and entry[0]:
                entry[0][0], last = entry[0][0] - last, entry[0][0]
        tables[f"order {page}"] = entries
    return tables


def unaccent_table(characters):
    transform = call("utrans_openU", *wide("Latin-ASCII"), 0, None, 0, None, result=Handle)
    normalizer = call("unorm2_getNFKCInstance", result=Handle)

    def category(one):
        return CATEGORIES[ICU.u_charType_72(ord(one))]

    @cache
    def decomposed(one):
        if "a" <= one <= "z" or "A" <= one <= "Z" or "α" <= one <= "ω" or "Α" <= one <= "Ω":
            return one
        parts = written(call("unorm2_getRawDecomposition", normalizer, ord(one), BUFFER, 256))
        if len(parts) < 2 or category(one) not in "ULA":
            return None
        letters = [decomposed(part) for part in parts if category(part) != "M"]
        return "".join(letters) if all(letters) else None

    def plain(one):
        BUFFER.raw, count = wide(one)
        length = ctypes.c_int(count)
        call("utrans_transUChars", transform, BUFFER, ctypes.byref(length), 256, 0, ctypes.byref(ctypes.c_int(count)))
        latin = written(length.value).strip()
        is_rule = latin and latin.isascii() and call("unorm2_getRawDecomposition", canonical, ord(one), BUFFER, 256) < 0
        return OTHER_PLAIN.get(one) or (latin if is_rule else decomposed(one)) or one

    canonical = call("unorm2_getNFCInstance", result=Handle)
    return changes(characters, plain) | dict.fromkeys(REMOVED_MARKS, "")


def main():
    characters = [chr(code) for code in range(0x110000) if ICU.u_charType_72(code) not in (0, 17, 18)]
    value = ICU.u_getIntPropertyValue_72
    cased = [one for one in characters if value(ord(one), CASED)]
    tables = {
        "category": runs(lambda code: CATEGORIES[ICU.u_charType_72(code)]),
        "casing": runs(lambda code: "i" if value(code, CASE_IGNORABLE) else "-c"[value(code, CASED)]),
        "word": runs(lambda code: WORD_BREAKS.get(value(code, WORD_BREAK), "-")),
        "lower": changes(cased, lambda one: written(call("u_strToLower", BUFFER, 256, *wide(one), b"en"))),
        "upper": changes(cased, lambda one: written(call("u_strToUpper", BUFFER, 256, *wide(one), b"en"))),
        "title": changes(cased, lambda one: written(call("u_strToTitle", BUFFER, 256, *wide(one), None, b"en"))),
        "simple lower": changes(cased, lambda one: chr(ICU.u_tolower_72(ord(one)))),
        "simple upper": changes(cased, lambda one: chr(ICU.u_toupper_72(ord(one)))),
        "unaccent": unaccent_table(characters),
        **order_tables(characters),
        "alphabetic": runs(lambda code: "-a"[value(code, ALPHABETIC)]),
    }
    encode = msgspec.msgpack.encode
    TARGET.write_bytes(encode({name: zlib.compress(encode(table), 9) for name, table in tables.items()}))


if __name__ == "__main__":
    main()
