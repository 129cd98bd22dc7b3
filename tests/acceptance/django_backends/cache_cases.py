"""Applies Django's tests for all cache backends to this backend."""

from cache import tests as cache_tests
from django.test import TestCase, override_settings

BACKEND = {"BACKEND": "quorate.django.cache.QuorateCache"}


@override_settings(CACHES=cache_tests.caches_setting_for_tests(BACKEND, exclude={"cull", "zero_cull"}))
class Cache(cache_tests.BaseCacheTests, TestCase):
    pass
