"""Serf's layer on top of gossip: members' statuses, events and queries, without any I/O."""
