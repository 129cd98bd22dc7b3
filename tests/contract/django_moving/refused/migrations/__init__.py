"""Uses what is out of scope."""
