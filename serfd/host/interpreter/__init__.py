"""Shares one Python interpreter with the code of plugins."""
