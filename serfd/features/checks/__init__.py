"""Runs health checks, and turns their results into a verdict."""
