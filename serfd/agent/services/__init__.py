"""This node's own instances of services: their definitions, checks and maintenance."""
