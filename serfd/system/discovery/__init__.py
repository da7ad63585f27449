"""Finds other members on the local network with mDNS."""
