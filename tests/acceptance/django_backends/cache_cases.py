"""Applies Django's tests for all cache backends, and for sessions in a cache, to this backend."""

from cache import tests as cache_tests
from django.test import TestCase, override_settings
from sessions_tests import tests as session_tests

BACKEND = {"BACKEND": "quorate.django.cache.QuorateCache"}


@override_settings(CACHES=cache_tests.caches_setting_for_tests(BACKEND, exclude={"cull", "zero_cull"}))
class Cache(cache_tests.BaseCacheTests, TestCase):
    pass


@override_settings(CACHES={"default": BACKEND})
class Sessions(session_tests.CacheSessionTests):
    pass
