"""An app that shows jobs and the runs of workflows in Django's admin."""

__all__: list[str] = []
