"""The audit log that several organisations share; see docs/audit.md."""
