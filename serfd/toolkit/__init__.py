"""Building blocks for plugins that generate files or run programs."""
