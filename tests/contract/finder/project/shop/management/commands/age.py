from django.core.management import BaseCommand
from shop.models import Booking


class Command(BaseCommand):
    def add_arguments(self, parser):
        parser.add_argument("--years", type=int)

    def handle(self, years, **_):
        for booking in Booking.objects.all():
            booking.version += years
            booking.save()
            self.stdout.write(f"{booking.pk} has version {booking.version}")
