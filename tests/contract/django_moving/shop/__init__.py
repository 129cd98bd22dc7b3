"""Has what the old engine stores in its own way."""
