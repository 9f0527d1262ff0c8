"""What the other packages share: credentials, dialing, forks, and the bounds of events. It is internal."""
