"""What should run but does not, as this node can tell from its own view of the cluster."""
