"""The running node, as plugins, clients and applications use it."""
