"""The pages of the console for runs, jobs and SQL. The node gives them to the HTTP port, which knows no service."""
