"""Large collections as trees of pages, so that a change costs a few pages and not the whole collection."""
