"""The counted B+tree, against a list and a dictionary."""

import random

import pytest

from quorate.base.common.limits import PageLimits
from quorate.base.datatypes.pages.page import PageFile
from quorate.base.datatypes.pages.tree import Tree
from quorate.node.store import CommandError


class Pages(dict):
    def __init__(self, limits):
        self.limits, self.read_count = limits, 0

    def read(self, name):
        self.read_count += 1
        return self[name]

    change = read

    def create(self, name, page):
        assert name not in self
        self[name] = page

    def drop(self, name):
        del self[name]

    def drop_later(self, name):
        page = self.pop(name)
        for number in page.values if page.height else ():
            self.drop_later(number)


def tree_in(pages):
    file, tree = PageFile(b""), Tree()
    file.bind(pages)
    tree.bind(file)
    return tree


def check(tree, pages):
    tree.check_invariants()
    assert sorted(tree.numbers()) == sorted(pages)


LIMITS = [PageLimits(cell_count_max=4, bytes_max=120), PageLimits(cell_count_max=9, bytes_max=300)]


@pytest.mark.parametrize("limits", LIMITS)
def test_a_tree_by_position_equals_a_list(limits):
    rng, pages, model = random.Random(1), Pages(limits), []
    tree = tree_in(pages)
    for step in range(500):
        first = rng.choice([0, len(model), rng.randint(0, len(model))])
        stop = min(len(model), first + int(rng.expovariate(rng.choice([0.5, 0.5, 0.02]))))
        values = [rng.randbytes(rng.choice([0, 3, 3, 3, 30, 400])) for _ in range(rng.choice([1, 1, 3, 40]))]
        match rng.choice(["insert", "cut", "cut", "replace"]):
            case "insert":
                tree.insert(first, values)
                model[first:first] = values
            case "cut":
                tree.cut(first, stop)
                del model[first:stop]
            case "replace" if first < len(model):
                tree.replace(first, values[0])
                model[first] = values[0]
        assert list(tree.values(first, stop + 5)) == model[first : stop + 5]
        assert list(tree.values(first, stop + 5, -1)) == model[first : stop + 5][::-1]
        if step % 10 == 0:
            assert list(tree.values(0, tree.count)) == model
            check(tree, pages)


@pytest.mark.parametrize("limits", LIMITS)
@pytest.mark.parametrize("prefix", [b"", b"long" * 50], ids=["short keys", "keys longer than a page"])
def test_a_tree_by_key_equals_a_dictionary(limits, prefix):
    rng, pages, model = random.Random(2), Pages(limits), {}
    tree = tree_in(pages)
    for step in range(400):
        keys = sorted({prefix + b"%d" % rng.randrange(300) for _ in range(rng.choice([1, 1, 2, 60]))})
        share = 0.9 if step // 50 % 2 else 0.2
        changes = [(key, None if rng.random() < share else rng.randbytes(rng.choice([1, 1, 200]))) for key in keys]
        tree.write(changes)
        model = {key: value for key, value in sorted({**model, **dict(changes)}.items()) if value is not None}
        if rng.random() < 0.1:
            first = rng.randint(0, len(model))
            stop = rng.randint(first, len(model))
            tree.cut(first, stop)
            model = dict(list(model.items())[:first] + list(model.items())[stop:])
        assert tree.get(keys[0]) == model.get(keys[0])
        assert tree.rank(keys[0]) == sum(key < keys[0] for key in model)
        if step % 10 == 0:
            assert list(tree.items(0, tree.count)) == list(model.items())
            check(tree, pages)


@pytest.mark.parametrize("is_left", [False, True])
def test_a_queue_fills_its_pages(is_left):
    pages = Pages(PageLimits(cell_count_max=10))
    tree = tree_in(pages)
    for _ in range(1_000):
        tree.insert(0 if is_left else tree.count, [b"x"])
    assert len(pages) == 100 + 10 + 1


def test_pages_are_merged_when_most_elements_are_removed():
    pages, keys = Pages(PageLimits(cell_count_max=16)), [b"%04d" % number for number in range(4_000)]
    tree = tree_in(pages)
    tree.write([(key, b"") for key in keys])
    for key in random.Random(3).sample(keys, 3_800):
        tree.write([(key, None)])
    assert len(pages) < 200 / 3


def test_a_cut_reads_only_the_pages_at_its_ends():
    pages = Pages(PageLimits(cell_count_max=8))
    tree = tree_in(pages)
    tree.insert(0, [b"x"] * 8**5)
    pages.read_count = 0
    tree.cut(11, tree.count - 11)
    assert pages.read_count < 40
    check(tree, pages)


def test_reading_stops_at_a_number_of_bytes():
    tree = tree_in(Pages(PageLimits(read_bytes_max=50_000)))
    tree.insert(0, [bytes(1_000)] * 100)
    assert len(list(tree.values(0, 50))) == 50
    with pytest.raises(CommandError, match="more than 50000 bytes"):
        list(tree.values(0, 100))
