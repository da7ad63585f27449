"""Serves Serf's RPC protocol, and serfd's additions to it."""
