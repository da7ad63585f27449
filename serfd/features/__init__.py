"""The optional features, which build on the core."""
