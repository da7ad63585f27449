"""`resync_members`: a plugin ends up with the live members, as they are now.

For each such plugin, a `ResyncRecord` has every state that the plugin may hold:

1. A state enters the record before a join or an update with it is delivered.
2. It leaves only when a call that takes it away has succeeded: an end with that state, or an
   update with that state as `before`.
3. A failure, a crash and a join remove nothing.

When the plugin is idle, its `Resync` compares the record with the live members, and makes up the
calls that take away every state that is no longer true.

With `resync_members = true`, that includes the calls that have failed. By default, a call that has
been given up counts as a success here, and the record notes an end or a reap before its call.
docs/spec/resync.md has the calls and the limits.

A state for which the hook always fails must hold up no other:

- After a failed update or end, the next call takes the member's next recorded state or address.
- Updates wait for a member's join only until that has failed three times.
- `FailedCalls` splits a failed call, and `FallbackJoins` gets round an update that keeps failing.
  Scripts get no fallback.

A function in `agent.in_thread` may finish after its hook has failed, and so apply an old state.
The member's present state is then repeated, if it has changed.

Terms:

- A *state* of a member is its address and, for a plugin with `member_update`, its tags and
  services. A *place* is a member's name with one address.
- An *end* is a `member_leave` or `member_failed`.
- A *real* event comes from the mailbox; all others are *made up* here, for the *followed* kinds.
  Their *key* is the member's name for an update, and otherwise its place.
- A member is *in question* while the plugin may be wrong about it, and otherwise *settled*.
- A *pager* is a plugin with a hook for ends but none for joins, so it keeps no list.
"""
