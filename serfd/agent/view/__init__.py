"""Selects members and instances from the cluster, and keeps the selections up to date."""
