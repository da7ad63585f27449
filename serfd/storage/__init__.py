"""Keeps files whole and durable."""
