"""Starts, limits and ends other programs."""
