"""Jobs and workflows that commit with the sessions of SQLAlchemy."""
