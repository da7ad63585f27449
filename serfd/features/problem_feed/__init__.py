"""How the problems of all members reach the plugins that follow them (spec/questions 5)."""
