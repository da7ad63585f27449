"""Sends metrics to statsd and statsite."""
