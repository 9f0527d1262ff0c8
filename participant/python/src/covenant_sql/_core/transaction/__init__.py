"""A transaction from its begin to its commit, with its children, events and calls."""
