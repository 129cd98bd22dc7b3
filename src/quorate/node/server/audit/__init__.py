"""The audit log that several organisations share; see docs/keys/audit-log.md."""
