from django.http import HttpResponse
from django.urls import path
from shop import tasks
from shop.models import Order


def order(request, name):
    tasks.invoice.enqueue(Order.objects.create(name=name).id)
    if "refuse" in request.GET:
        raise PermissionError("the order is refused")
    return HttpResponse()


def fail(_request):
    tasks.fail.enqueue()
    tasks.outlast.enqueue()
    return HttpResponse()


urlpatterns = [path("order/<name>", order), path("fail", fail)]
