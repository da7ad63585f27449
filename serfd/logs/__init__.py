"""Formats the log and delivers it to its destinations."""
