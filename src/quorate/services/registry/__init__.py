"""The service registry: instances register their addresses, and callers spread their calls over them."""
