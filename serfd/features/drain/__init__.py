"""Withdraws instances, and waits until every member that reads them has applied the change."""
