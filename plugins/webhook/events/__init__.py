"""Posts what happens: changes of members and instances, and user events, in their order."""
