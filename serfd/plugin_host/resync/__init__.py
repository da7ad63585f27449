"""`resync_members`: a plugin ends up with the live members, as they are now.

Begin with the head of `resync.py`.

Terms:

- A *state* of a member is its address and, for a plugin with `member_update`, its tags and
  services. A *place* is a member's name with one address.
- An *end* is a `member_leave` or `member_failed`.
- A *real* event comes from the mailbox; all others are *made up* here, for the *followed* kinds.
  Their *key* is the member's name for an update, and otherwise its place.
- A member is *in question* while the plugin may be wrong about it, and otherwise *settled*.
- A *pager* is a plugin with a hook for ends but none for joins, so it keeps no list.
"""
