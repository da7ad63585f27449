"""`resync_members`: a plugin that follows joins, leaves and failures ends up with the live members.

For each such plugin, a `Record` has the members that the plugin may take for alive. A name enters
it before its join is delivered, and leaves it only after its end has been handled. So whatever is
lost in between, the record has every name that the plugin has. When the plugin is idle, its
`Resync` compares the record with the live members, and makes events of the difference.
"""
