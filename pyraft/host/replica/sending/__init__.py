"""What leaves the node for the other members."""
