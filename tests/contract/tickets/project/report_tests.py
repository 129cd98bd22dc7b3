"""The tests of a project that has an alias for reports, for Django's runner."""

import contextlib

from django.contrib.auth.models import Group, Permission
from django.db import InternalError, transaction
from django.test import TestCase, TransactionTestCase


def reported():
    return [group.name for group in Group.objects.using("reports").order_by("name").iterator()]


class WithoutReports(TestCase):
    def test_the_other_alias_is_not_in_the_way(self):
        Group.objects.create(name="a")
        with self.assertRaisesRegex(AssertionError, "'reports' are not allowed"):
            reported()


class Cases:
    databases = frozenset({"default", "reports"})

    def test_a_report_sees_the_rows_of_its_test(self):
        Group.objects.create(name="a")
        with self.assertNumQueries(1, using="reports"), self.assertNumQueries(0):
            assert reported() == ["a"]

    test_and_not_those_of_another_test = test_a_report_sees_the_rows_of_its_test

    def test_a_write_fails_as_in_production_and_the_test_goes_on(self):
        Group.objects.create(name="a").permissions.add(Permission.objects.first())  # with a deferred constraint
        group = Group.objects.using("reports").get()
        group.name = "b"
        with self.assertRaisesRegex(InternalError, "read-only.*using='default'"), transaction.atomic("reports"):
            group.save()
        group.save(using="default")
        assert reported() == ["b"]

    def test_a_block_of_reports_undoes_no_write(self):
        with transaction.atomic("reports"), contextlib.suppress(KeyError), transaction.atomic("reports"):
            Group.objects.create(name="b")
            raise KeyError
        assert reported() == ["b"]


class WithoutCommits(Cases, TestCase):
    pass


class WithCommits(Cases, TransactionTestCase):
    pass
