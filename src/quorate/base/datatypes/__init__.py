"""The collections of Redis as they are stored, whole or in pages. Nodes change them, and change feeds read them."""
