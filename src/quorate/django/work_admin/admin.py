"""The pages. Each model has one view, which shows the counts, a list, or one job or run."""

from typing import Any

from django.contrib import admin, messages
from django.contrib.admin.models import CHANGE, LogEntry
from django.contrib.contenttypes.models import ContentType
from django.core.exceptions import PermissionDenied
from django.http import HttpResponseRedirect
from django.template.response import TemplateResponse
from django.urls import path
from django.utils.http import urlencode

from quorate.django.work_admin.models import Job, Run
from quorate.django.work_admin.sources import JobSource, RunSource
from quorate.kernel.errors import QuorateError


@admin.register(Job, Run)
class WorkAdmin(admin.ModelAdmin):
    """Register `Job` and `Run` with it on an admin site other than the default one."""

    def get_urls(self) -> list[Any]:
        """Return only the page of the list. The other ones need a table."""
        name = f"{self.opts.app_label}_{self.opts.model_name}_changelist"
        return [path("", self.admin_site.admin_view(self._view), name=name)]

    def _deny(self, _request: Any, _obj: object = None) -> bool:
        return False

    has_add_permission = has_change_permission = has_delete_permission = _deny

    def _may(self, request: Any, action: str) -> bool:
        return bool(request.user.has_perm(f"{self.opts.app_label}.{action}_{self.opts.model_name}"))

    def _view(self, request: Any) -> Any:
        if not self.has_view_permission(request):
            raise PermissionDenied
        context = {**self.admin_site.each_context(request), "opts": self.opts}
        context["title"] = request.GET.get("in") or self.opts.verbose_name_plural.capitalize()
        try:
            source = JobSource() if self.model is Job else RunSource()
            if request.method == "POST":
                return self._act(request, source)
            context |= self._content(request, source)
        except QuorateError as error:
            self.message_user(request, str(error), messages.ERROR)
        request.current_app = self.admin_site.name
        return TemplateResponse(request, "quorate_work/page.html", context)

    def _content(self, request: Any, source: JobSource | RunSource) -> dict[str, Any]:
        place, state, parts, after = request.GET.get("in"), request.GET.get("state", "failed"), list[Any](), None
        if not place:
            counts = [(name, [(one, own[one]) for one in source.states]) for name, own in source.counts().items()]
            return {"counts": counts, "states": source.states}
        if "id" in request.GET:
            listed, parts = source.details(place, request.GET["id"])
            rows, state = [listed], listed.state
        else:
            rows, after = source.page(place, state, request.GET.get("after"))
        actions = [name for name, states in source.actions if state in states and self._may(request, name)]
        return {"place": place, "subtitle": state, "rows": rows, "parts": parts, "after": after, "actions": actions}

    def _act(self, request: Any, source: JobSource | RunSource) -> Any:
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
            LogEntry.objects.create(
                user_id=request.user.pk,
                content_type=ContentType.objects.get_for_model(self.model),
                object_id=one,
                object_repr=f"{place} {one}"[:200],
                action_flag=CHANGE,
                change_message=action,
            )
        noun = self.opts.verbose_name if count == 1 else self.opts.verbose_name_plural
        self.message_user(request, f"Asked to {action} {count} {noun}.", messages.INFO if count else messages.WARNING)
        return HttpResponseRedirect(
            f"{request.path}?{urlencode({'in': place, 'state': request.GET.get('state', 'failed')})}"
        )
