"""What only the oldest backends need: `quorate.django.db` and `sqlite+quorate://`."""
