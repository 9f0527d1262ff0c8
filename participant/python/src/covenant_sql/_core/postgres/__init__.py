"""The branches of PostgreSQL."""
