"""Connects the core to Twisted's sockets, timers and threads."""
