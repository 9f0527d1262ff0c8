"""The providers that mock.py imitates, and the books that they share."""
