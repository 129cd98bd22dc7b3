"""Statements and values as bytes of PostgreSQL's protocol, and COPY. The port and `cursor.copy` use them."""
