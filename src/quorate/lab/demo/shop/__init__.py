"""The Django project of the demo. Each order writes rows, and commits a task and a workflow with them."""
