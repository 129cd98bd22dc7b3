from django.db import transaction
from django.http import HttpResponse
from django.urls import path

from shop.models import Order, Product
from shop.tasks import count_stock, write_invoice


@transaction.atomic
def buy(request, product_id):
    product = Product.objects.get(id=product_id)  # the race, which the journey finds and cures
    product.stock -= 1
    product.save()
    order = Order.objects.create(product=product, reference=request.POST["reference"])
    write_invoice.delay(order.reference)
    if request.POST["card"] == "declined":
        transaction.set_rollback(True)
        return HttpResponse(status=402)
    return HttpResponse(status=201)


def show(_request, product_id):
    stock = Product.objects.get(id=product_id).stock
    return HttpResponse(f"{stock} of {Product.objects.count()} products")


def count(_request):
    count_stock.delay()
    return HttpResponse(status=202)


urlpatterns = [path("buy/<int:product_id>", buy), path("show/<int:product_id>", show), path("count", count)]
