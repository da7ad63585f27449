"""Decides which member holds a resource, and starts and stops the resource on that member."""
