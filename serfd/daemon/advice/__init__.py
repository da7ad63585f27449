"""Finds what is allowed but probably not meant in a configuration or on its host, and says so."""
