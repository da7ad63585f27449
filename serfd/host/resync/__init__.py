"""`resync_members`: a plugin ends up with the live members, as they are now.

A *state* of a member is its address and, for a plugin with `member_update`, its tags and services.
For each such plugin, a `ResyncRecord` has every state that the plugin may hold:

1. A state enters the record before a join or an update with it is delivered.
2. It leaves only when a call that takes it away has succeeded: an *end* (`member_leave` or
   `member_failed`) with that state, or an update with that state as `before`.
3. A failure, a crash and a join remove nothing.

When the plugin is idle, its `Resync` compares the record with the live members, and makes up the
calls that take away every state that is no longer true.
"""
