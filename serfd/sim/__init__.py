"""Runs whole clusters on virtual time, under faults that a seed determines."""
