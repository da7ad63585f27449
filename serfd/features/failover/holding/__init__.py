"""Starts and stops a resource on this node, and keeps its lease for as long as it may be running.

`holder` takes the steps that `protocol/holder_state` asks for, and `commands` runs their programs.
"""
