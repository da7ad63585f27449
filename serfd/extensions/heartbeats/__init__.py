"""Detects the failure of a member with `fail_after` from its missing heartbeats."""
