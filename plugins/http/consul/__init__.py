"""Consul's HTTP API, so that Consul's clients work with serfd.

It builds on the other modules of the plugin, which know nothing of it.
"""
