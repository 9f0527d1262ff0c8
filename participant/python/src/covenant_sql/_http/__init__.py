"""Carries a transaction from one service to another."""
