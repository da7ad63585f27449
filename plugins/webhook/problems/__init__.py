"""Keeps a receiver in step with what is wrong in the cluster."""
