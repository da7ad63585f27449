"""Tests the network between this node and other members, and explains what it finds."""
