"""What the branches of all servers share: their connections, their state and the guards around them."""
