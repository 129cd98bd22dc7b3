"""What only the older names need: `quorate://` in `concurrent`, and `sqlite+quorate://` in `dialect`."""
