"""Keeps files whole and durable, and writes them without stalling the reactor.

A disk *hangs* while a read or a write has taken more than 5 s (`disk_deadline`). A *failure* is the
reason why a write has failed or hangs, as text; it is empty after a success. A `Writer` runs the
writes of one file, one at a time, and repeats a failed one.
"""
