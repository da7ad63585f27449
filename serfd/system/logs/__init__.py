"""Formats the log and delivers it to its destinations.

Those are the console, syslog and the *ring*, which keeps the last lines in memory for *monitors*:
RPC clients that follow the log.
"""
