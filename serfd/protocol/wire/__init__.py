"""Converts between messages and the bytes that members exchange.

Words:

    real agent   HashiCorp's Serf
    instance     a node's offer of a service
    definitions  all instances of a node without their health, as a MessagePack array. They are too
                 long for gossip, so members fetch them by their *digest*, a hash.
    row          one item of such an array. That of an instance is an array of *columns*.
    later field  a field of an instance that travels by its name, in a map at the end of the row
    excerpt      the first rows of long definitions, over which their digest is computed
    trailer      the bytes after the tags in a member's metadata

The messages of leases and of `fail_after` use the words of `serfd.protocol.extensions.leases` and
`serfd.protocol.extensions.heartbeats`.
"""
