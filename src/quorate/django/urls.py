"""Serves the URLs of the storages in STORAGES: `path("", include("quorate.django.urls"))`."""

from urllib.parse import unquote, urlsplit

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.files.storage import storages
from django.db import connections
from django.urls import URLPattern, get_script_prefix, path
from django.utils.module_loading import import_string

from quorate.api import parse_url
from quorate.django.locations import _addresses_in, is_url, real_url
from quorate.django.storage import QuorateStorage
from quorate.django.views import serve


def _bucket_of(storage: QuorateStorage) -> tuple[str, str]:
    """Return the cluster and the name in the settings, without connecting."""
    url = storage._location or next(filter(is_url, map(real_url, connections.settings.values())), "")
    if not is_url(url):  # its first use reports that
        return "", str(id(storage))
    parts = parse_url(url)
    return parts.directory or ",".join(sorted(_addresses_in(parts.cluster))), parts.name


def _patterns() -> list[URLPattern]:
    served: dict[str, list[QuorateStorage]] = {}
    public: dict[tuple[str, str], str] = {}
    hidden: dict[tuple[str, str], str] = {}
    for alias, entry in settings.STORAGES.items():
        if QuorateStorage not in getattr(import_string(entry["BACKEND"]), "__mro__", ()):
            continue
        storage = storages[alias]
        assert isinstance(storage, QuorateStorage), "it has the class of its entry"
        # A further storage may hold backups or exports, so it is published only if it has a URL of its own.
        if alias == "default" or storage._root or storage._base_url is not None:
            url = urlsplit(storage._url_prefix)
            if prefix := unquote(url.path).removeprefix(get_script_prefix()).lstrip("/"):
                served.setdefault(prefix, []).append(storage)
                if not storage._root:
                    public[_bucket_of(storage)] = alias
            elif not url.netloc:
                raise ImproperlyConfigured(f'STORAGES[{alias!r}] needs a base_url or a MEDIA_URL, such as "/media/"')
        else:
            hidden[_bucket_of(storage)] = alias
    if bucket := next(filter(public.__contains__, hidden), None):
        raise ImproperlyConfigured(
            f"STORAGES[{hidden[bucket]!r}] has the bucket of STORAGES[{public[bucket]!r}], whose URL would publish its "
            'files; give it "private": True or another location, or a base_url if its files are public'
        )
    return [
        path(f"{prefix}<path:path>", serve, {"storages": served[prefix]}) for prefix in sorted(served, reverse=True)
    ]


urlpatterns = _patterns()
