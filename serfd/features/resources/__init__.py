"""Shows operators who holds each resource, and passes their moves and drains to the leases."""
