"""The rows and functions about functions and triggers."""
