from django.http import HttpResponse
from django.urls import path

from probe.models import Row

urlpatterns = [path("count", lambda _request: HttpResponse(str(Row.objects.count())))]
