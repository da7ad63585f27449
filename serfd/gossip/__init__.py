"""Finds out which members are alive: SWIM with Lifeguard, without any I/O."""
