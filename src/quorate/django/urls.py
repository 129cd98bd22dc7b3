"""Serves the URLs of the storages in STORAGES: `path("", include("quorate.django.urls"))`."""

from urllib.parse import unquote, urlsplit

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.files.storage import storages
from django.urls import URLPattern, get_script_prefix, path
from django.utils.module_loading import import_string

from quorate.django.storage import QuorateStorage
from quorate.django.views import serve


def _patterns() -> list[URLPattern]:
    served: dict[str, list[QuorateStorage]] = {}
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
            elif not url.netloc:
                raise ImproperlyConfigured(f'STORAGES[{alias!r}] needs a base_url or a MEDIA_URL, such as "/media/"')
    return [
        path(f"{prefix}<path:path>", serve, {"storages": served[prefix]}) for prefix in sorted(served, reverse=True)
    ]


urlpatterns = _patterns()
