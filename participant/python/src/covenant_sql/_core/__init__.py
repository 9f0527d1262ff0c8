"""The protocol of a transaction and its branches. It uses the drivers, and knows no framework."""
