"""Reads the application's SQL."""
