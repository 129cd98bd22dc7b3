from django.http import HttpResponse
from django.urls import include, path

from probe.models import Row

urlpatterns = [path("count", lambda _request: HttpResponse(str(Row.objects.count())))]
urlpatterns += [path("", include("quorate.django.urls"))]
