"""Converts between messages and the bytes that members exchange."""
