"""What only the older ENGINE `quorate.django` needs. Django loads it from `quorate.django.base`."""
