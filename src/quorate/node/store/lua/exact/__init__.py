"""Scripts from format 4 on: the parts of `translated` that differ from Redis, replaced. Older logs need them."""
