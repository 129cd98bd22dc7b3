"""The pages. Each model has one view, which shows the counts, a list, or one job or run."""

import time
from typing import Any, Final

from django.contrib import admin, messages
from django.contrib.admin.models import CHANGE, LogEntry
from django.contrib.contenttypes.models import ContentType
from django.core.exceptions import BadRequest, PermissionDenied
from django.http import HttpRequest, HttpResponse, HttpResponseRedirect
from django.template.response import TemplateResponse
from django.urls import URLPattern, path
from django.utils.http import urlencode

from quorate.django.work_admin.models import Job, Run
from quorate.django.work_admin.sources import JobSource, Listed, RetryPosition, RunSource, list_schedules, list_tickets
from quorate.kernel.errors import QuorateError

# Well below the usual timeouts of web servers.
_RETRY_S_MAX: Final = 5.0


@admin.register(Job, Run)
class WorkAdmin(admin.ModelAdmin):  # type: ignore[type-arg]  # it is generic only in the stubs
    """Register `Job` and `Run` with it on an admin site other than the default one."""

    def get_urls(self) -> list[URLPattern]:
        """Return only the page of the list. The other ones need a table."""
        name = f"{self.opts.app_label}_{self.opts.model_name}_changelist"
        return [path("", self.admin_site.admin_view(self._view), name=name)]

    def _deny(self, request: HttpRequest, obj: object = None) -> bool:
        return False

    has_add_permission = has_change_permission = has_delete_permission = _deny

    def _may(self, request: HttpRequest, action: str) -> bool:
        return bool(request.user.has_perm(f"{self.opts.app_label}.{action}_{self.opts.model_name}"))  # type: ignore[union-attr]  # the admin requires it

    def _view(self, request: HttpRequest) -> HttpResponse:
        if not self.has_view_permission(request):
            raise PermissionDenied
        context = {**self.admin_site.each_context(request), "opts": self.opts}
        context["title"] = request.GET.get("in") or str(self.opts.verbose_name_plural).capitalize()
        if self.model is Job and not request.GET:  # before the rest, which fails while the cluster is down
            context["tickets"] = list_tickets()
        try:
            source = JobSource() if self.model is Job else RunSource()
            if request.method != "POST":
                context |= self._content(request, source)
            elif request.POST.get("action") != "retry_all" or not isinstance(source, JobSource):
                return self._act(request, source)
            elif rest := self._retry_all(request, source):
                context["retrying"] = rest
            else:
                return HttpResponseRedirect(_list_url(request))
        except QuorateError as error:
            self.message_user(request, str(error), messages.ERROR)
        request.current_app = self.admin_site.name
        return TemplateResponse(request, "quorate_work/page.html", context)

    def _content(self, request: HttpRequest, source: JobSource | RunSource) -> dict[str, Any]:
        place = request.GET.get("in", "")
        state = request.GET.get("state", "failed")
        after = request.GET.get("after")
        if place and "id" in request.GET:
            return self._details(request, source, place, request.GET["id"])
        if isinstance(source, RunSource):
            if not place:
                return _overview(source)
            return self._table(request, source, place, state, *source.page(place, state, after))
        word = request.GET.get("q", "").strip()
        search = {"has_search": True, "word": word}
        if word and (found := source.place_of(word, place)):
            return search | self._details(request, source, found, word)
        if place:
            search |= {"listed_state": state, "may_retry_all": state == "failed" and self._may(request, "retry")}
            return search | self._table(request, source, place, state, *source.page(place, state, after, word))
        if word:
            return search | {"sections": source.search(word)}
        return search | _overview(source) | {"parts": list_schedules()}

    def _details(self, request: HttpRequest, source: JobSource | RunSource, place: str, one_id: str) -> dict[str, Any]:
        listed, parts = source.details(place, one_id)
        # A search finds a task in any place, and the id of a job is valid only in its own.
        target = "?" + urlencode({"in": place, "state": listed.state})
        table = self._table(request, source, place, listed.state, [listed], None)
        return table | {"title": place, "parts": parts, "target": target}

    def _table(
        self,
        request: HttpRequest,
        source: JobSource | RunSource,
        place: str,
        state: str,
        rows: list[Listed],
        after: str | None,
    ) -> dict[str, Any]:
        actions = [name for name, states in source.actions if state in states and self._may(request, name)]
        return {"place": place, "subtitle": state, "rows": rows, "after": after, "actions": actions}

    def _retry_all(self, request: HttpRequest, source: JobSource) -> dict[str, str]:
        """Retry the dead letters that match. If that takes long, return the fields of the form that continues it."""
        if not self._may(request, "retry"):
            raise PermissionDenied
        place = request.GET.get("in", "")
        word = request.GET.get("q", "").strip()
        position = None
        done_count = 0
        if "cursor" in request.POST:
            position = RetryPosition(request.POST["cursor"], _posted_count(request, "left"))
            done_count = _posted_count(request, "done")
        else:
            self._log(request, place, f"all that match {word!r}", "retry")
        until = time.monotonic() + _RETRY_S_MAX
        while position is None or position.left_count > 0:
            count, position = source.retry_next(place, word, position)
            done_count += count
            if position.left_count > 0 and time.monotonic() >= until:
                return {"cursor": str(position.cursor), "left": str(position.left_count), "done": str(done_count)}
        self._report(request, "retry", done_count)
        return {}

    def _act(self, request: HttpRequest, source: JobSource | RunSource) -> HttpResponse:
        action, place, count = request.POST.get("action", ""), request.GET.get("in", ""), 0
        if action not in dict(source.actions) or not self._may(request, action):
            raise PermissionDenied
        for one in request.POST.getlist("id"):
            try:
                getattr(source, action)(place, one)
            except QuorateError as error:
                self.message_user(request, str(error), messages.ERROR)
                continue
            count += 1
            self._log(request, place, one, action)
        self._report(request, action, count)
        return HttpResponseRedirect(_list_url(request))

    def _log(self, request: HttpRequest, place: str, which: str, action: str) -> None:
        LogEntry.objects.create(
            user_id=request.user.pk,
            content_type=ContentType.objects.get_for_model(self.model),
            object_id=which,
            object_repr=f"{place} {which}"[:200],
            action_flag=CHANGE,
            change_message=action,
        )

    def _report(self, request: HttpRequest, action: str, count: int) -> None:
        noun = self.opts.verbose_name if count == 1 else self.opts.verbose_name_plural
        self.message_user(request, f"Asked to {action} {count} {noun}.", messages.INFO if count else messages.WARNING)


def _overview(source: JobSource | RunSource) -> dict[str, Any]:
    counts = [
        (name, [(state, own[state]) for state in source.states], own.get("workers"))
        for name, own in source.counts().items()
    ]
    return {"counts": counts, "states": source.states, "has_workers": isinstance(source, JobSource)}


def _list_url(request: HttpRequest) -> str:
    query = {"in": request.GET.get("in", ""), "state": request.GET.get("state", "failed")}
    if word := request.GET.get("q"):
        query["q"] = word
    return f"{request.path}?{urlencode(query)}"


def _posted_count(request: HttpRequest, name: str) -> int:
    try:
        return int(request.POST.get(name, ""))
    except ValueError:
        raise BadRequest(f"{name} must be a number") from None
