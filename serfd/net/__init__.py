"""Connects the protocol to Twisted's sockets, timers and threads."""
