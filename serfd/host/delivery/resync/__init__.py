"""`resync_members`: a plugin ends up with the live members, at their present addresses.

For each such plugin, a `Record` has the places that the plugin may hold. A place is a member's name
together with one address. It enters the record before a join or an update at that address is
delivered. It leaves only after the plugin has handled an end at that address, or an update away
from it. So whatever is lost in between, the record has every place that the plugin has. When the
plugin is idle, its `Resync` compares the record with the live members, and makes events of the
difference.
"""
