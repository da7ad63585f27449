"""Builds the body of a post, for each kind of receiver."""
