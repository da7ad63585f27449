"""Assembles an agent with its plugins, and runs it as the program serfd."""
