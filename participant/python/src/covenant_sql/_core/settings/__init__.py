"""Follows the settings by which a connection may choose its tenant."""
