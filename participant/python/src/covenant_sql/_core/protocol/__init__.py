"""The formats that all libraries share, and what the coordinator says about the databases."""
